// `bun call-each.ts SECONDS RATE URL...` calls each URL RATE times a second, with random arrivals, and
// prints the number of calls. It fails if one does.
export {};

const [seconds, rate, ...urls] = process.argv.slice(2);
const untilMs = performance.now() + Number(seconds) * 1_000;
const calls: Promise<void>[] = [];

async function call(url: string): Promise<void> {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url}: ${response.status} ${await response.text()}`);
  await response.arrayBuffer();
}

await Promise.all(
  urls.map(async (url) => {
    for (let dueMs = performance.now(); dueMs < untilMs; ) {
      await Bun.sleep(Math.max(0, dueMs - performance.now()));
      calls.push(call(url));
      dueMs -= (Math.log(1 - Math.random()) * 1_000) / Number(rate);
    }
  }),
);
console.log((await Promise.all(calls)).length);
