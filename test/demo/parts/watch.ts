// Measures outages: repeats one request, each time on a new connection and without retries, and
// prints every attempt's start, end and outcome. Attempts run concurrently, so one that hangs hides
// nothing.
import { failureOf, HttpConnection } from "#cli/demo/parts/http-client.ts";
import { untilSigterm } from "#cli/demo/parts/relay.ts";

export interface WatchConfig {
  readonly host: string;
  readonly port: number;
  readonly authority: string;
  readonly path: string;
  readonly everyMs: number;
  readonly timeoutMs: number;
}

/** One attempt. Times are wall-clock times, which all processes of a demo share. */
export type Attempt = readonly [startedAtMs: number, endedAtMs: number, outcome: string];

/** Prints one Attempt per line as JSON. After SIGTERM, waits for the running attempts. */
export async function serveWatch(config: WatchConfig): Promise<void> {
  const running = new Set<Promise<void>>();
  const timer = setInterval(() => {
    const one = attempt(config).finally(() => running.delete(one));
    running.add(one);
  }, config.everyMs);
  await untilSigterm();
  clearInterval(timer);
  await Promise.all(running);
}

async function attempt(config: WatchConfig): Promise<void> {
  const startedAtMs = Date.now();
  const outcome = await sendRequest(config);
  console.log(JSON.stringify([startedAtMs, Date.now(), outcome] satisfies Attempt));
}

async function sendRequest({
  host,
  port,
  authority,
  path,
  timeoutMs,
}: WatchConfig): Promise<string> {
  try {
    const connection = await HttpConnection.open({ host, port }, timeoutMs);
    try {
      const { status } = await connection.send({ path, host: authority, isLast: true });
      return String(status);
    } finally {
      connection.close();
    }
  } catch (cause) {
    const { failure, message } = failureOf(cause);
    return failure === "timeout" ? message : failure;
  }
}
