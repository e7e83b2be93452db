// Prints a channel's events, and continues at the next broker if one fails. Node 18 or later.
//   ACTIVEBROKER_KEY=KEY-OR-TOKEN node consumer.mjs readings 'celsius > 30' http://127.0.0.1:7480 ...
// On a channel with a log it prints each event once.

const [channel, where, ...brokers] = process.argv.slice(2);
const headers = { Authorization: `Bearer ${process.env.ACTIVEBROKER_KEY}` };

async function* messages(body) {
  let rest = "";
  for await (const text of body.pipeThrough(new TextDecoderStream())) {
    const blocks = (rest + text).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      yield Object.fromEntries(block.split("\n").map((line) => line.split(/: (.*)/s, 2)));
    }
  }
}

for (let attempt = 0; ; attempt++) {
  const broker = brokers[attempt % brokers.length];
  const url = `${broker}/channels/${encodeURIComponent(channel)}/events?${new URLSearchParams({ where })}`;
  try {
    const response = await fetch(url, { headers });
    if (!response.ok) {
      const { message } = await response.json();
      if (response.status === 429 || response.status === 503) throw new Error(message);
      console.error(message);
      process.exit(1);
    }
    console.error(`connected to ${broker}`);
    for await (const { id, event, data } of messages(response.body)) {
      if (event === "end") process.exit(0);
      if (event) console.error(data);
      else if (data) console.log(JSON.stringify(JSON.parse(data).content));
      if (id) headers["Last-Event-ID"] = id;
    }
  } catch (error) {
    console.error(`${broker}: ${error.message}`);
  }
  await new Promise((resolve) => setTimeout(resolve, 500));
}
