// The visitor's load generator. It never retries, so every reset, timeout and unexpected status is
// counted. It runs three kinds of traffic at once: a keep-alive connection, fresh connections, and
// one long-lived TCP echo. Prints its counts as JSON lines.
import { connect } from "node:net";
import {
  failureOf,
  HttpConnection,
  type HttpReply,
  requestOnce,
  TrafficError,
} from "./http-client.ts";

export interface LoadConfig {
  readonly page: { readonly host: string; readonly port: number };
  readonly echo: { readonly host: string; readonly port: number };
  /** Pages per second, over all kinds. */
  readonly rate: number;
  readonly timeoutMs: number;
}

export interface LoadCounts {
  keptAlive: number;
  fresh: number;
  echoed: number;
  /** Count per failure or unexpected status. */
  readonly failures: { [what: string]: number };
  /** Number of pages per version of reviews. */
  readonly versions: { [version: string]: number };
}

export class Load {
  readonly counts: LoadCounts = { keptAlive: 0, fresh: 0, echoed: 0, failures: {}, versions: {} };
  readonly #config: LoadConfig;
  #keepAlive: HttpConnection | undefined;
  #isStopped = false;

  constructor(config: LoadConfig) {
    this.#config = config;
  }

  async run(): Promise<void> {
    await Promise.all([this.#runKeepAlive(), this.#runFresh(), this.#echo()]);
  }

  stop(): void {
    this.#isStopped = true;
  }

  async #runKeepAlive(): Promise<void> {
    await this.#paced(2_000 / this.#config.rate, async () => {
      this.#keepAlive ??= await HttpConnection.open(this.#config.page, this.#config.timeoutMs);
      try {
        const reply = await this.#keepAlive.send({ path: "/productpage", host: this.#authority() });
        if (this.#isWhole(reply)) this.counts.keptAlive += 1;
      } finally {
        // A server may close an idle connection cleanly. That is not a failure, but the connection
        // cannot be reused.
        if (!this.#keepAlive.isUsable) this.#keepAlive = undefined;
      }
    });
    this.#keepAlive?.close();
  }

  async #runFresh(): Promise<void> {
    await this.#paced(2_000 / this.#config.rate, async () => {
      const { page, timeoutMs } = this.#config;
      const request = { path: "/productpage", host: this.#authority() };
      if (this.#isWhole(await requestOnce(page, request, timeoutMs))) this.counts.fresh += 1;
    });
  }

  async #echo(): Promise<void> {
    while (!this.#isStopped) {
      try {
        await this.#echoUntilBroken();
      } catch (cause) {
        this.#failed(`echo ${failureOf(cause).failure}`);
        await pause(500);
      }
    }
  }

  /** Uses one connection until it breaks. Each line must come back before the next is sent. */
  #echoUntilBroken(): Promise<void> {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const socket = connect(this.#config.echo);
    let expected = "";
    let received = "";
    const timer = setInterval(() => {
      if (this.#isStopped) {
        socket.destroy();
        resolve();
      } else if (received === expected) {
        expected = `line ${this.counts.echoed}\n`;
        received = "";
        socket.write(expected);
      } else if (Date.now() - lastSent > this.#config.timeoutMs) {
        socket.destroy();
        reject(new TrafficError("timeout", "no echo"));
      }
    }, 5_000 / this.#config.rate);
    let lastSent = Date.now();
    socket.on("data", (bytes) => {
      received += bytes.toString("latin1");
      if (received !== expected) return;
      this.counts.echoed += 1;
      lastSent = Date.now();
    });
    socket.on("error", reject);
    socket.on("close", () => reject(new TrafficError("closed", "echo connection closed")));
    return promise.finally(() => {
      clearInterval(timer);
      socket.destroy();
    });
  }

  /** Runs `task` at most every `everyMs`. Errors are counted and never retried. */
  async #paced(everyMs: number, task: () => Promise<void>): Promise<void> {
    let next = Date.now();
    while (!this.#isStopped) {
      try {
        await task();
      } catch (cause) {
        this.#failed(failureOf(cause).failure);
      }
      next = Math.max(next + everyMs, Date.now());
      await pause(next - Date.now());
    }
  }

  /** Counts the page's defect or its version of reviews. Returns true if the page is complete. */
  #isWhole(reply: HttpReply): boolean {
    const version = /id="reviews-version">([^<]+)</.exec(reply.body)?.[1];
    if (reply.status !== 200) this.#failed(`status ${reply.status}`);
    else if (reply.body.includes("Error fetching product details"))
      this.#failed(`no details${causeIn(reply.body)}`);
    else if (version === undefined) this.#failed(`no reviews${causeIn(reply.body)}`);
    else {
      this.counts.versions[version] = (this.counts.versions[version] ?? 0) + 1;
      return true;
    }
    return false;
  }

  #failed(what: string): void {
    this.counts.failures[what] = (this.counts.failures[what] ?? 0) + 1;
  }

  #authority(): string {
    return `${this.#config.page.host}:${this.#config.page.port}`;
  }
}

/** Extracts the failed call's error from the page. */
const causeIn = (body: string): string => {
  const cause = /Error fetching [^<]*<\/h2><p>([^<]{0,200})/.exec(body)?.[1];
  return cause === undefined ? "" : ` (${cause.trim()})`;
};

const pause = (forMs: number): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve, Math.max(0, forMs)));

export const REPORT_INTERVAL_MS = 250;

/** Runs the load as a process inside a host. Prints its counts as JSON lines until SIGTERM. */
export async function serveLoad(config: LoadConfig): Promise<void> {
  const load = new Load(config);
  const timer = setInterval(() => console.log(JSON.stringify(load.counts)), REPORT_INTERVAL_MS);
  process.once("SIGTERM", () => load.stop());
  await load.run();
  clearInterval(timer);
  console.log(JSON.stringify(load.counts));
}
