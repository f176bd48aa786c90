// A stand-in for a Mesos master's operator API v1, for the fast tier and for what the real one of
// test/e2e/support/mesos.ts cannot do, such as a follower's redirect. It splits RecordIO at odd
// offsets. test/e2e/platforms/mesos-stand-in.test.ts compares the two.
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { EVENTS, executorsOf, PROTOBUF, type TestTask, wire } from "./mesos-messages.ts";

const CHUNK_BYTES = 701;

export class MesosMaster {
  readonly tasks = new Map<string, TestTask>();
  agents: readonly string[] = [];
  principals: readonly string[] = ["marathon"];
  recovered: readonly string[] = [];
  heartbeatSeconds = 15;
  /** The leader's `HOST:PORT`. If set, this master is a follower. */
  leader: string | undefined;
  /** `PRINCIPAL:SECRET` */
  credential: string | undefined;
  /** Sends nothing on open subscriptions, and responds to calls with 503. */
  isFrozen = false;
  /** Counts received requests. */
  readonly seen = { calls: 0 };
  readonly #subscribers = new Set<ServerResponse>();
  readonly #server = createServer((request, response) => void this.#respond(request, response));

  /** Listens on a Unix socket, or on a free loopback port. Resolves to the latter's `HOST:PORT`. */
  async listen(path?: string): Promise<string> {
    const where = path === undefined ? { host: "127.0.0.1", port: 0 } : { path };
    await new Promise<void>((resolve) => this.#server.listen(where, resolve));
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** Adds the task, or changes it. */
  put(task: TestTask): void {
    const before = this.tasks.get(task.id);
    const { state = "TASK_RUNNING" } = task;
    if (/STAGING|STARTING|RUNNING|KILLING/.test(state)) this.tasks.set(task.id, task);
    else this.tasks.delete(task.id);
    if (before === undefined) this.send(EVENTS.taskAdded(task));
    else if ((before.state ?? "TASK_RUNNING") !== state || before.healthy !== task.healthy)
      this.send(EVENTS.taskUpdated(task));
  }

  send(event: object, to: Iterable<ServerResponse> = this.#subscribers): void {
    const body = Buffer.from(wire("Event", event));
    const record = Buffer.concat([Buffer.from(`${body.length}\n`), body]);
    for (const subscriber of this.isFrozen ? [] : to)
      for (let at = 0; at < record.length; at += CHUNK_BYTES)
        subscriber.write(record.subarray(at, at + CHUNK_BYTES));
  }

  /** Drops all subscriptions. */
  drop(): void {
    for (const subscriber of this.#subscribers) subscriber.destroy();
  }

  close(): void {
    this.drop();
    this.#server.closeAllConnections();
    this.#server.close();
  }

  async #respond(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const call = JSON.parse(Buffer.concat(await Array.fromAsync(request)).toString() || "{}");
    this.seen.calls++;
    const status = this.#statusFor(request, call);
    const location = status === 307 ? { location: `//${this.leader}/api/v1` } : {};
    response.writeHead(status, { "content-type": "application/json", ...location });
    const tasks = [...this.tasks.values()];
    if (status !== 200) response.end();
    else if (call.type === "GET_EXECUTORS")
      response.end(wire("Response", { type: "GET_EXECUTORS", get_executors: executorsOf(tasks) }));
    else {
      const beat = () => this.send({ type: "HEARTBEAT" }, [response]);
      const timer = setInterval(beat, this.heartbeatSeconds * 1_000).unref();
      response.once("close", () => {
        clearInterval(timer);
        this.#subscribers.delete(response);
      });
      this.#subscribers.add(response);
      this.send(EVENTS.subscribed({ ...this, tasks }), [response]);
    }
  }

  /** The status that Mesos' src/master/http.cpp would return. */
  #statusFor({ method, url, headers }: IncomingMessage, call: { type?: string }): number {
    if (url !== "/api/v1") return 404;
    if (this.credential !== undefined && headers.authorization !== `Basic ${btoa(this.credential)}`)
      return 401;
    if (this.leader !== undefined) return 307;
    if (this.isFrozen) return 503;
    if (method !== "POST") return 405;
    if (headers["content-type"] !== "application/json") return 415;
    if (headers.accept !== "application/json") return 406;
    const isValid = (PROTOBUF?.mistakes("mesos.v1.master.Call", call) ?? []).length === 0;
    return isValid && ["SUBSCRIBE", "GET_EXECUTORS"].includes(call.type ?? "") ? 200 : 400;
  }
}
