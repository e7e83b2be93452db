"""A tree of brokers (JEDI)."""
