// A version of an app, and a client of several. Each is a process of its own that knows nothing of the mesh:
//   two-versions.mjs serve VERSION PORT                   answers with its version; `PUT /behaviour` changes how
//   two-versions.mjs ask ADDRESS PORT COUNT AT_ONCE HOST   prints an AskedVersions
import { Agent, createServer, request } from "node:http";

export interface Behaviour {
  /** Of 100 requests. */
  readonly failing: number;
  readonly ms: number;
}

export interface AskedVersions {
  /** By version; "" answers that came from none. */
  readonly answers: { readonly [version: string]: number };
  readonly failures: number;
}

const USUAL: Behaviour = { failing: 0, ms: 80 };

function serve(version: string, port: number): void {
  let behaviour = USUAL;
  let asked = 0;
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
    const isFailing = (asked * failing) % 100 < failing;
    asked++;
    setTimeout(() => {
      to.writeHead(isFailing ? 500 : 200, { "content-type": "text/plain" }).end(version);
    }, ms);
  }).listen(port, "0.0.0.0");
}

async function ask(host: string, port: number, count: number, lanes: number, name: string) {
  const agent = new Agent({ keepAlive: true, maxSockets: lanes });
  const answers: Record<string, number> = {};
  let failures = 0;
  let left = count;
  const one = () =>
    new Promise<void>((resolve) => {
      const note = (status: number, body: string): void => {
        const version = /^v\d$/.test(body) ? body : "";
        answers[version] = (answers[version] ?? 0) + 1;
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
  const lane = async (): Promise<void> => {
    while (left-- > 0) await one();
  };
  await Promise.all(Array.from({ length: lanes }, lane));
  agent.destroy();
  console.log(JSON.stringify({ answers, failures } satisfies AskedVersions));
}

const [verb, ...words] = process.argv.slice(2);
if (verb === "serve") serve(words[0] ?? "", Number(words[1]));
else {
  const [host = "", port, count, lanes, name = ""] = words;
  await ask(host, Number(port), Number(count), Number(lanes), name);
}
