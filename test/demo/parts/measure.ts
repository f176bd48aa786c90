// The traffic generator that the checks run inside a host as a given user: counted requests, or
// connections that send and close at once. Reads a JSON job, and prints a JSON result.
import { connect } from "node:net";
import { failureOf, HttpConnection, type HttpReply } from "#cli/demo/parts/http-client.ts";

export type MeasureJob =
  | {
      readonly is: "requests";
      readonly host: string;
      readonly port: number;
      readonly authority: string;
      readonly method?: string;
      readonly path: string;
      readonly headers: { readonly [name: string]: string };
      readonly times: number;
      readonly connections: number;
      /** Uses a new connection for each request. */
      readonly isFresh?: boolean;
      /** A regular expression whose first group is counted in the bodies. */
      readonly countGroup?: string;
      readonly timeoutMs: number;
    }
  /** Connects, sends and closes without reading a response. */
  | {
      readonly is: "hang-up";
      readonly host: string;
      readonly port: number;
      readonly text: string;
      readonly times: number;
      readonly atOnce: number;
    }
  /** One connection: sends, then reports everything received until it closes. */
  | {
      readonly is: "talk";
      readonly host: string;
      readonly port: number;
      readonly text: string;
      /** Half-closes after sending, and continues to read. */
      readonly isHalfClosed?: boolean;
      readonly timeoutMs: number;
    };

export interface MeasureResult {
  /** Count per outcome: a status such as `200`, or a failure's name. */
  readonly outcomes: { readonly [what: string]: number };
  readonly groups: { readonly [text: string]: number };
  /** Headers and start of the body of the last response. */
  readonly last: { readonly headers: { readonly [name: string]: string }; readonly body: string };
  readonly tookMs: number;
  /** 99th percentile latency of the requests that got a response. */
  readonly p99Ms: number;
}

export async function serveMeasure(job: MeasureJob): Promise<void> {
  const startedMs = performance.now();
  const results = new Results();
  if (job.is === "requests") await sendRequests(job, results);
  else if (job.is === "hang-up") await hangUp(job, results);
  else await talk(job, results);
  const { outcomes, groups, last, p99Ms } = results;
  const tookMs = performance.now() - startedMs;
  const result: MeasureResult = { outcomes, groups, last, p99Ms, tookMs };
  console.log(JSON.stringify(result));
}

class Results {
  readonly outcomes: { [what: string]: number } = {};
  readonly groups: { [text: string]: number } = {};
  last: MeasureResult["last"] = { headers: {}, body: "" };
  readonly #tookMs: number[] = [];

  get p99Ms(): number {
    const sorted = this.#tookMs.toSorted((a, b) => a - b);
    return sorted[Math.ceil(sorted.length * 0.99) - 1] ?? 0;
  }

  outcome(what: string): void {
    this.outcomes[what] = (this.outcomes[what] ?? 0) + 1;
  }
  reply(reply: HttpReply, tookMs: number, group: RegExp | undefined): void {
    this.#tookMs.push(tookMs);
    this.outcome(String(reply.status));
    this.last = { headers: reply.headers, body: reply.body.slice(0, 2_000) };
    const found = group?.exec(reply.body)?.[1];
    if (found !== undefined) this.groups[found] = (this.groups[found] ?? 0) + 1;
  }
}

async function sendRequests(
  job: Extract<MeasureJob, { is: "requests" }>,
  results: Results,
): Promise<void> {
  const group = job.countGroup === undefined ? undefined : new RegExp(job.countGroup);
  let left = job.times;
  const client = async (): Promise<void> => {
    let connection: HttpConnection | undefined;
    while (left > 0) {
      left -= 1;
      try {
        connection ??= await HttpConnection.open(job, job.timeoutMs);
        const { method = "GET", path, authority, headers } = job;
        const sentMs = performance.now();
        const reply = await connection.send({ method, path, host: authority, headers });
        results.reply(reply, performance.now() - sentMs, group);
      } catch (cause) {
        results.outcome(failureOf(cause).failure);
        connection?.close();
        connection = undefined;
      }
      if (job.isFresh === true || connection?.isUsable === false) {
        connection?.close();
        connection = undefined;
      }
    }
    connection?.close();
  };
  await Promise.all(Array.from({ length: Math.min(job.connections, job.times) }, client));
}

async function hangUp(
  job: Extract<MeasureJob, { is: "hang-up" }>,
  results: Results,
): Promise<void> {
  let left = job.times;
  const client = async (): Promise<void> => {
    while (left > 0) {
      left -= 1;
      results.outcome(await sendAndClose(job.host, job.port, job.text));
    }
  };
  await Promise.all(Array.from({ length: job.atOnce }, client));
}

function sendAndClose(host: string, port: number, text: string): Promise<string> {
  return new Promise((resolve) => {
    const socket = connect({ host, port });
    socket.setTimeout(5_000, () => {
      socket.destroy();
      resolve("timeout");
    });
    socket.on("error", (cause) => resolve(failureOf(cause).failure));
    socket.on("connect", () => {
      socket.write(text, () => {
        socket.destroy();
        resolve("sent");
      });
    });
  });
}

async function talk(job: Extract<MeasureJob, { is: "talk" }>, results: Results): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<string>();
  let body = "";
  const socket = connect({ host: job.host, port: job.port, allowHalfOpen: true });
  socket.setTimeout(job.timeoutMs, () => resolve("timeout"));
  socket.on("connect", () => {
    if (job.isHalfClosed === true) socket.end(job.text);
    else socket.write(job.text);
  });
  socket.on("end", () => socket.end());
  socket.on("data", (bytes) => {
    body += bytes.toString("latin1");
  });
  socket.on("error", (cause) => resolve(failureOf(cause).failure));
  socket.on("close", () => resolve("closed"));
  results.outcome(await promise);
  socket.destroy();
  results.last = { headers: {}, body: body.slice(0, 2_000) };
}
