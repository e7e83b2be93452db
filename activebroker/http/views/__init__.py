"""What the page shows, as JSON. It is made of the status, and of envelopes' plain fields: nothing
here unpickles anything or runs a filter."""
