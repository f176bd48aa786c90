// One version of an app, and a client that counts responses by version. Each is a separate,
// mesh-unaware process:
//   two-versions.mjs serve VERSION PORT                    responds with its version; `PUT /behaviour` sets errors and latency
//   two-versions.mjs ask ADDRESS PORT COUNT AT_ONCE HOST   prints a VersionCounts
import { Agent, createServer, request } from "node:http";

export interface Behaviour {
  /** The percentage of requests that fail. */
  readonly failing: number;
  readonly ms: number;
}

export interface VersionCounts {
  /** Response counts by version. The key "" counts responses that came from no version. */
  readonly responses: { readonly [version: string]: number };
  readonly failures: number;
}

const USUAL: Behaviour = { failing: 0, ms: 80 };

function serve(version: string, port: number): void {
  let behaviour = USUAL;
  let served = 0;
  createServer(async (from, to) => {
    if (from.method === "PUT") {
      let text = "";
      for await (const part of from) text += part;
      behaviour = JSON.parse(text);
      to.end();
      return;
    }
    const { failing, ms } = behaviour;
    // Spread evenly, so that a test does not fail by chance.
    const isFailing = (served * failing) % 100 < failing;
    served++;
    setTimeout(() => {
      to.writeHead(isFailing ? 500 : 200, { "content-type": "text/plain" }).end(version);
    }, ms);
  }).listen(port, "0.0.0.0");
}

async function runClient(
  host: string,
  port: number,
  count: number,
  concurrency: number,
  name: string,
) {
  const agent = new Agent({ keepAlive: true, maxSockets: concurrency });
  const responses: Record<string, number> = {};
  let failures = 0;
  let left = count;
  const one = () =>
    new Promise<void>((resolve) => {
      const note = (status: number, body: string): void => {
        const version = /^v\d$/.test(body) ? body : "";
        responses[version] = (responses[version] ?? 0) + 1;
        if (status !== 200) failures++;
        resolve();
      };
      const sent = request({ host, port, agent, headers: { host: name } }, async (from) => {
        let text = "";
        for await (const part of from) text += part;
        note(from.statusCode ?? 0, text);
      });
      sent.on("error", () => note(0, "")).end();
    });
  const worker = async (): Promise<void> => {
    while (left-- > 0) await one();
  };
  await Promise.all(Array.from({ length: concurrency }, worker));
  agent.destroy();
  console.log(JSON.stringify({ responses, failures } satisfies VersionCounts));
}

const [verb, ...args] = process.argv.slice(2);
if (verb === "serve") serve(args[0] ?? "", Number(args[1]));
else {
  const [host = "", port, count, concurrency, name = ""] = args;
  await runClient(host, Number(port), Number(count), Number(concurrency), name);
}
