// A light stand-in for one agent: a real session with the host's own certificate and address. It acknowledges each version at once.
import { createSecureContext, type SecureContext } from "node:tls";
import { SPEAKS_CREDENTIALS } from "../../../agent/api/credentials.ts";
import { SPEAKS_CHUNKS, SPEAKS_DELTAS } from "../../../agent/api/deltas.ts";
import { SPEAKS_GOSSIP } from "../../../agent/api/gossip.ts";
import { chunksOf } from "../../../agent/pki/version-digest.ts";
import { ANNOUNCED } from "../../../agent/policy/closed/enforced-fields.ts";
import type { Credentials } from "../../support/config-server-client.ts";
import { hostName } from "./documents.ts";
import { HeldVersion, parsed } from "./held-version.ts";
import { LightWebSocket } from "./light-websocket.ts";
import { addressOfHost } from "./network.ts";
import type { Server } from "./server.ts";

const HEAD_BYTES = 160;

export class StandIn {
  readonly index: number;
  readonly held = new HeldVersion();
  /** Monotonic times of the last acknowledgement, and of the last message. */
  ackedAtMs = Number.NEGATIVE_INFINITY;
  heardAtMs = Number.NEGATIVE_INFINITY;
  /** Why the last session ended. */
  failure: string | undefined;
  readonly #server: Server;
  readonly #context: SecureContext;
  #socket: LightWebSocket | undefined;
  #pool: { readonly list: string; readonly access: string } | undefined;
  #onVersion: (() => void) | undefined;

  constructor(index: number, credentials: Credentials, server: Server) {
    this.index = index;
    this.#server = server;
    this.#context = createSecureContext({ ...credentials, ca: [...server.trustBundle] });
  }

  /** Resolves at the first version. */
  start(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#onVersion = resolve;
      const address = addressOfHost(this.index);
      this.#socket = new LightWebSocket(this.#server.url, address, this.#context, {
        onOpen: () => this.#socket?.send(this.#hello()),
        onHeard: () => undefined,
        onMessage: (message) => this.#hear(message),
        onClose: (reason) => {
          this.failure = `${hostName(this.index)} lost its session: ${reason}`;
          this.held.interrupt();
          reject(new Error(this.failure));
        },
      });
    });
  }

  stop(): void {
    this.#socket?.close();
  }

  /** Servers ignore the words of `speaks` that they do not know. */
  #hello(): object {
    const { hashes, position, isFlat } = this.held;
    const members = `members/1${this.#pool ? `=${this.#pool.list}.${this.#pool.access}` : ""}`;
    const deltas = isFlat ? [SPEAKS_DELTAS] : [SPEAKS_DELTAS, SPEAKS_CHUNKS];
    return {
      ...{ type: "hello", agentVersion: "0.1.0", host: hostName(this.index), runs: ANNOUNCED },
      ...{ ...position, units: isFlat ? hashes : chunksOf(hashes) },
      speaks: [SPEAKS_GOSSIP, SPEAKS_CREDENTIALS, members, ...deltas],
    };
  }

  #hear(message: readonly Buffer[]): void {
    this.heardAtMs = performance.now();
    const head = Buffer.concat(message.slice(0, HEAD_BYTES), HEAD_BYTES).toString("latin1");
    const type = /^{"type":"([^"]+)"/.exec(head)?.[1] ?? "";
    if (type === "members") {
      const { to, access } = parsed<{ to: string; access?: { tag: string } }>(message);
      this.#pool = { list: to, access: access?.tag ?? this.#pool?.access ?? "" };
    }
    if (!this.held.hear(type, head, message)) return;
    this.#socket?.send({ type: "ack", ...this.held.position });
    this.ackedAtMs = this.heardAtMs;
    this.#onVersion?.();
  }
}
