// Test clients of a config server: API requests as an operator or a host, and an agent's session.

import type { IncomingHttpHeaders } from "node:http";
import { type Agent, request } from "node:https";
import { WebSocket } from "ws";
import { SUPPORTED_KINDS } from "#agent/api/kinds.ts";
import type { AgentMessage } from "#agent/api/messages/agent-messages.ts";
import { QUERY_NAMES, type QueryBodies, type QueryName } from "#agent/api/messages/queries.ts";
import {
  type ApiError,
  type Manifest,
  SESSION_PROTOCOL,
  type ServerMessage,
  type SignedManifest,
} from "#agent/api/session/session.ts";
import { ok } from "#agent/base/result.ts";
import type { Reply } from "#agent/contracts/mesh/pending-queries.ts";
import { DeltaReader } from "#agent/control/session/delta-reader.ts";

export interface ServerAddress {
  readonly url: string;
  /** PEM roots. */
  readonly trustBundle: readonly string[];
}
export interface Credentials {
  readonly cert: string;
  readonly key: string;
}
export interface ApiResponse<T> {
  readonly status: number;
  readonly body: T & ApiError;
  readonly headers: IncomingHttpHeaders;
}

/** Sends one request, on its own connection or through `as.agent`. */
export function apiRequest<T>(
  server: ServerAddress,
  method: string,
  path: string,
  body?: unknown,
  as: { readonly operator?: string; readonly host?: Credentials; readonly agent?: Agent } = {},
): Promise<ApiResponse<T>> {
  return new Promise((resolve, reject) => {
    const outgoing = request(
      server.url + path,
      {
        method,
        agent: as.agent ?? false,
        ca: [...server.trustBundle],
        ...as.host,
        headers: {
          "content-type": "application/json",
          ...(as.operator === undefined ? {} : { authorization: `Bearer ${as.operator}` }),
        },
      },
      (incoming) => {
        let text = "";
        incoming.on("data", (chunk: Buffer) => {
          text += chunk.toString();
        });
        incoming.on("end", () =>
          resolve({
            status: incoming.statusCode ?? 0,
            body: JSON.parse(text) as T & ApiError,
            headers: incoming.headers,
          }),
        );
        incoming.on("error", reject); // The server died before it had written the whole response.
      },
    );
    outgoing.on("error", reject);
    outgoing.end(body === undefined ? undefined : JSON.stringify(body));
  });
}
type HelloParts = Partial<Extract<AgentMessage, { type: "hello" }>> & { units?: readonly string[] };

/** An agent's end of the session. Queues the server's messages, which a test awaits in order. */
export class TestAgent {
  readonly socket: WebSocket;
  readonly #queue: ServerMessage[] = [];
  #wake: (() => void) | undefined;
  #reader: DeltaReader | undefined;
  #signed: SignedManifest | undefined;
  /** Unit hashes of the last acknowledged version, and of the last received one. */
  #base: readonly string[] = [];
  #received: readonly string[] = [];
  closed: { code: number; reason: string } | undefined;

  constructor(
    server: ServerAddress,
    credentials: Credentials,
    headers: Record<string, string> = {},
  ) {
    this.socket = new WebSocket(`${server.url.replace("https", "wss")}/v1/session`, {
      ca: [...server.trustBundle],
      ...credentials,
      headers,
    });
    this.socket.on("message", (data) => {
      this.#queue.push(JSON.parse(String(data)) as ServerMessage);
      this.#wake?.();
    });
    this.socket.on("close", (code, reason) => {
      this.closed = { code, reason: String(reason) };
      this.#wake?.();
    });
    this.socket.on("error", () => undefined);
  }

  opened(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.socket.on("open", () => resolve());
      this.socket.on("error", reject);
    });
  }

  /** `units` are the hashes of the version that the agent has. Other parts replace fields. */
  hello(host: string, { units = [], ...parts }: HelloParts = {}): void {
    this.#reader = new DeltaReader(host, async (signed) => {
      this.#signed = signed;
      return ok(signed.payload);
    });
    this.#base = units;
    this.send({
      type: "hello",
      agentVersion: "0.1.0",
      host,
      capabilities: SUPPORTED_KINDS,
      // Without `calls`, predictions do not wait for this agent.
      features: [SESSION_PROTOCOL, ...QUERY_NAMES.filter((name) => name !== "calls")],
      epoch: 0,
      version: 0,
      chunks: this.#reader.startSession(units),
      ...parts,
    });
  }

  send(message: object): void {
    if ("type" in message && message.type === "ack") this.#base = this.#received;
    this.socket.send(JSON.stringify(message));
  }

  /** Replies to each query of this name. */
  serve<Name extends QueryName>(
    name: Name,
    handler: (body: QueryBodies[Name]) => Pick<Reply, "result" | "error">,
  ): void {
    this.socket.on("message", (data) => {
      const { body, ...query } = JSON.parse(String(data));
      if (query.type === "query" && query.name === name)
        this.send({ ...query, type: "reply", ...handler(body) });
    });
  }

  async next(): Promise<ServerMessage | undefined> {
    while (this.#queue.length === 0 && this.closed === undefined) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    return this.#queue.shift();
  }

  /** Waits for the next version. Returns its manifest, its signed batch and its new units. */
  async manifest(): Promise<{ bodies: string[]; signed: SignedManifest; manifest: Manifest }> {
    for (;;) {
      const message = await this.next();
      if (message === undefined) throw new Error(`closed: ${this.closed?.reason}`);
      if (message.type === "packs") this.#reader?.gather(message.packs);
      if (message.type !== "delta") continue;
      const read = await this.#reader?.read(message, this.#base);
      if (!read?.ok || this.#signed === undefined) throw new Error(JSON.stringify(read));
      const { manifest, arrived } = read.value;
      this.#received = manifest.units;
      return {
        bodies: [...arrived.values()].map(({ body }) => body),
        signed: this.#signed,
        manifest,
      };
    }
  }
}
