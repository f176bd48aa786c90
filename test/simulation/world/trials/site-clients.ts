// The clients of a trial. Each call runs in its user's thread, never retries, and ends in a value
// that a trial can compare.
import type { Agent, IncomingHttpHeaders } from "node:http";
import http2 from "node:http2";
import type { Thread } from "#test/simulation/world/kernel/process.ts";
import { ANY } from "#test/simulation/world/kernel/socket.ts";
import { openUdp } from "#test/simulation/world/runtime/globals.ts";
import { http, net, type Socket } from "#test/simulation/world/runtime/net.ts";
import { collect, ignore, reasonOf } from "#test/simulation/world/traffic/channel.ts";

const DATAGRAM_TIMEOUT_MS = 1_000;

export interface Address {
  readonly host: string;
  readonly port: number;
}

export interface Message {
  readonly authority: string;
  readonly method: string;
  readonly path: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Buffer;
  /** The body's second half follows after this time, and the request has no length. */
  readonly pauseMs?: number | undefined;
  /** The client closes its connection after this time. */
  readonly givesUpMs?: number | undefined;
}

export interface Response {
  /** 0: no complete response arrived. */
  readonly status: number;
  /** With the trailers. */
  readonly headers: IncomingHttpHeaders;
  readonly bytes: Buffer;
  /** Equal for the responses of one HTTP/1.1 connection. */
  readonly localPort?: number | undefined;
}

const failure = (error: Error): Response => ({
  status: 0,
  headers: {},
  bytes: Buffer.from(reasonOf(error)),
});

/** Runs `task` in the thread, and resolves with what it passes to `done`. */
export const inThread = <T>(thread: Thread, task: (done: (value: T) => void) => unknown) =>
  new Promise<T>((done) => thread.post(() => task(done)));

/** One user's pooled connections. */
export class HttpClient {
  readonly #thread: Thread;
  #agent: Agent | undefined;
  readonly #sessions = new Map<string, http2.ClientHttp2Session>();

  constructor(thread: Thread) {
    this.#thread = thread;
  }

  sendHttp1(to: Address, message: Message): Promise<Response> {
    const { authority, method, path, body, pauseMs, givesUpMs } = message;
    const thread = this.#thread;
    return inThread(thread, (done) => {
      this.#agent ??= new http.Agent({ keepAlive: true });
      const headers = { host: authority, ...message.headers };
      const onError = (error: Error) => done(failure(error));
      const request = http
        .request({ ...to, agent: this.#agent, method, path, headers })
        .on("error", onError)
        .on("response", (response) => {
          const { statusCode: status = 0, headers, socket } = response;
          const { localPort } = socket;
          collect(response.on("error", onError), (bytes) =>
            done({ status, headers, bytes, localPort }),
          );
        });
      if (givesUpMs !== undefined)
        thread.after(givesUpMs, () => request.destroy(new Error("gave up")));
      if (pauseMs === undefined) return request.end(body.length > 0 ? body : undefined);
      request.write(body.subarray(0, body.length >> 1));
      return thread.after(pauseMs, () => request.end(body.subarray(body.length >> 1)));
    });
  }

  sendHttp2(to: Address, { authority, method, path, headers, body }: Message): Promise<Response> {
    return inThread(this.#thread, (done) => {
      const head = { ":method": method, ":authority": authority, ":path": path, ...headers };
      const stream = this.#sessionTo(to).request(head, { endStream: false });
      const fields: IncomingHttpHeaders = {};
      const chunks: Buffer[] = [];
      for (const event of ["response", "trailers"])
        stream.on(event, (more) => Object.assign(fields, more));
      stream.on("data", (chunk: Buffer) => chunks.push(chunk));
      stream.on("error", (error) => done(failure(error)));
      stream.on("close", () => {
        const status = stream.rstCode ? 0 : Number(fields[":status"] ?? 0);
        done({ status, headers: fields, bytes: Buffer.concat(chunks) });
      });
      stream.end(body);
    });
  }

  #sessionTo(to: Address): http2.ClientHttp2Session {
    const key = `${to.host}:${to.port}`;
    const open = this.#sessions.get(key);
    if (open !== undefined && !open.closed && !open.destroyed) return open;
    const session = http2.connect("http://web", { createConnection: () => net.connect(to) });
    this.#sessions.set(key, session.on("error", ignore));
    return session;
  }
}

/** A TCP connection or a UDP flow to the app's echo. */
export interface Echo {
  /** Returns the version that echoed every byte, or else what went wrong. */
  send(bytes?: number): Promise<string>;
}

export class TcpEcho implements Echo {
  /** Why the connection has ended. */
  end: string | undefined;
  readonly #thread: Thread;
  readonly #to: Address;
  readonly #textOf: (bytes: number) => Buffer;
  #socket: Socket | undefined;
  #input: Buffer[] = [];
  #version = "";
  #check = ignore;

  constructor(thread: Thread, to: Address, textOf: (bytes: number) => Buffer) {
    this.#thread = thread;
    this.#to = to;
    this.#textOf = textOf;
  }

  /** Whether the kernel has not taken all of the latest message. */
  get isBlocked(): boolean {
    return (this.#socket?.writableLength ?? 0) > 0;
  }

  send(bytes = 100): Promise<string> {
    return this.sendExactly(this.#textOf(bytes));
  }

  /** With `closes`, a FIN follows the message. */
  sendExactly(message: Buffer, closes = false): Promise<string> {
    return inThread(this.#thread, (done) => {
      this.#check = () => {
        const greeting = this.#version === "" ? 2 : 0;
        const length = this.#input.reduce((sum, chunk) => sum + chunk.length, 0);
        if (length < greeting + message.length) return this.end && done(this.end);
        const input = Buffer.concat(this.#input.splice(0));
        this.#version ||= input.toString("latin1", 0, 2);
        return done(input.subarray(greeting).equals(message) ? this.#version : "wrong bytes");
      };
      this.#socket ??= this.#connect();
      if (this.end !== undefined) done(this.end);
      else if (closes) this.#socket.end(message);
      else this.#socket.write(message);
    });
  }

  close(): Promise<unknown> {
    return inThread(this.#thread, (done) => done(this.#socket?.destroy()));
  }

  #connect(): Socket {
    const onEnd = (reason: string): void => {
      this.end ??= reason;
      this.#check();
    };
    return net
      .connect(this.#to)
      .on("error", (error) => onEnd(reasonOf(error)))
      .on("end", () => onEnd("EOF"))
      .on("data", (chunk: Buffer) => {
        this.#input.push(chunk);
        this.#check();
      });
  }
}

export class UdpEcho implements Echo {
  /** As the app saw it in the latest datagram. */
  sourcePort = 0;
  replies = 0;
  readonly #thread: Thread;
  readonly #to: Address;
  readonly #textOf: (bytes: number) => Buffer;
  #socket: ReturnType<typeof openUdp> | undefined;
  #onReply: (reply: Buffer) => void = ignore;

  constructor(thread: Thread, to: Address, textOf: (bytes: number) => Buffer) {
    this.#thread = thread;
    this.#to = to;
    this.#textOf = textOf;
  }

  send(bytes = 100): Promise<string> {
    const message = this.#textOf(bytes);
    return inThread(this.#thread, (done) => {
      this.#onReply = (reply) => {
        this.replies++;
        const start = reply.indexOf(" ") + 1;
        // The reply to an earlier datagram can be late.
        if (!reply.subarray(start).equals(message)) return;
        this.sourcePort = Number(reply.toString("latin1", 2, start));
        done(reply.toString("latin1", 0, 2));
      };
      this.#socket ??= openUdp(ANY, 0, (reply) => this.#onReply(reply));
      this.#socket.send(message, this.#to.port, this.#to.host);
      this.#thread.after(DATAGRAM_TIMEOUT_MS, () => done("no reply"));
    });
  }
}
