// Checks forwarded messages with Node's parser, llhttp. It is independent of our codec, and many
// apps and clients use it.
import { takeMessage } from "#test/support/http/naive-exchange.ts";

/** One message as the agent forwarded it, in Latin-1. */
export interface Sample {
  readonly kind: "request" | "response";
  /** For a response, the request's method, because a response to HEAD has no body. */
  readonly method: string;
  readonly text: string;
}

/**
 * A script for Node. It reads a JSON list of samples, and prints the messages that llhttp finds in
 * each, or its error.
 */
const READER = `
const { HTTPParser, methods } = require("_http_common");
const NO_BODY = 1;
let input = "";
process.stdin.on("data", (piece) => { input += piece; });
process.stdin.on("end", () => {
  const all = JSON.parse(input).map((shown) => {
    const found = [];
    let now;
    const parser = new HTTPParser();
    parser.initialize(shown.kind === "request" ? HTTPParser.REQUEST : HTTPParser.RESPONSE, {});
    parser[HTTPParser.kOnHeaders | 0] = () => {};
    parser[HTTPParser.kOnHeadersComplete | 0] = (major, minor, fields, method, url, status) => {
      now = [shown.kind === "request" ? methods[method] + " " + url : String(status), ""];
      // As Node's client does, because the parser of Node 18 expects a body after a 304.
      return shown.kind === "response" && (shown.method === "HEAD" || status === 304) ? NO_BODY : 0;
    };
    parser[HTTPParser.kOnBody | 0] = (bytes) => { now[1] += bytes.toString("latin1"); };
    parser[HTTPParser.kOnMessageComplete | 0] = () => { found.push(now); };
    const result = parser.execute(Buffer.from(shown.text, "latin1"));
    if (result instanceof Error) return result.code;
    const end = parser.finish();
    return end instanceof Error ? end.code : found;
  });
  process.stdout.write(JSON.stringify(all));
});
`;

/**
 * Requests that llhttp can read. It rejects unknown methods and non-ASCII targets, which has
 * nothing to do with framing.
 */
const READABLE = /^(GET|HEAD|POST|PUT|OPTIONS) [!-~]+ /;

/** Returns the samples that llhttp reads differently from the naive parser. */
export function llhttpMismatches(all: readonly Sample[]): unknown[] {
  const samples = all.filter(({ kind, text }) => kind === "response" || READABLE.test(text));
  const node = Bun.spawnSync(["node", "-e", READER], {
    stdin: Buffer.from(JSON.stringify(samples)),
  });
  if (node.exitCode !== 0) throw new Error(`node failed: ${node.stderr}`);
  const read: unknown[] = JSON.parse(node.stdout.toString());
  return samples
    .map((one, i) => ({ one, found: read[i], wanted: [readNaively(one)] }))
    .filter(({ found, wanted }) => !Bun.deepEquals(found, wanted));
}

function readNaively({ kind, method, text }: Sample): readonly string[] {
  const taken = takeMessage(text, kind, method);
  const [first = "", second = ""] = taken?.line ?? [];
  return [kind === "request" ? `${first} ${second}` : second, taken?.content ?? ""];
}
