// A config server's mesh and hub in memory, with agents that build their versions as real ones do. Signatures are not checked.

import { type Manifest, SESSION_PROTOCOL, type ServerMessage } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { DeltaReader } from "#agent/control/session/delta-reader.ts";
import { parseServerMessage } from "#agent/control/session/server-messages.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { Mesh, type MeshDeps } from "#registry/changes/mesh.ts";
import type { AgentSession } from "#registry/push/agent-session.ts";
import { GATHER_MAX_MS, Hub } from "#registry/push/hub.ts";
import type { Store } from "#registry/store/store.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

const SETTINGS = {
  trustDomain: "mesh.test",
  rootNamespace: "istio-system",
  outboundPolicy: "allow_any",
} as const;
const CHAIN = ["a certificate"];

export class PushedMesh {
  readonly clock = new VirtualClock();
  readonly hub: Hub;
  readonly mesh: Mesh;
  readonly store: Store;
  signatures = 0;

  constructor(store: Store, more: Pick<MeshDeps, "predict"> = {}) {
    const { clock } = this;
    const sign = async (payload: string) => {
      this.signatures++;
      return { payload, signature: "", certificates: CHAIN };
    };
    const deps = { clock, log: SILENT_LOG };
    this.store = store;
    this.hub = new Hub({ ...deps, timers: clock, signer: { sign } });
    this.mesh = new Mesh({ settings: SETTINGS }, { ...deps, ...more, store, hub: this.hub });
  }

  async join(host: string, serviceAccounts: readonly string[], address: string): Promise<void> {
    const atMs = this.clock.wallMs();
    const token = { secretSha256: `${host} ${atMs}`, host, serviceAccounts, addresses: [address] };
    await this.store.addToken({
      ...token,
      createdBy: "ann",
      createdAtMs: atMs,
      expiresAtMs: atMs + 1_000,
    });
    const [joined] = await this.mesh.join({ ...token, atMs, observedAddress: undefined });
    if (joined?.ok !== true) throw new Error(joined?.error);
  }

  apply(documents: readonly unknown[], isDryRun = false) {
    return this.mesh.apply({ documents, user: "ann", isDryRun });
  }

  /** Advances time until all debounce delays have ended and all agents have replied. */
  async settle(rounds = 2): Promise<void> {
    for (let round = 0; round < rounds; round++) {
      this.clock.pass(GATHER_MAX_MS);
      await new Promise((resolve) => setImmediate(resolve));
    }
  }
}

export class PushedAgent {
  readonly host: string;
  /** The running version. */
  running: Pick<Manifest, "epoch" | "version" | "units"> = { epoch: 0, version: 0, units: [] };
  /** All messages since the last take(). */
  #received: string[] = [];
  isRefusing = false;
  silentMs = 0;
  readonly faults: string[] = [];
  readonly #reader: DeltaReader;
  readonly #capabilities: readonly string[];
  #session: AgentSession | undefined;

  constructor(host: string, { capabilities = ANNOUNCED } = {}) {
    this.host = host;
    this.#capabilities = capabilities;
    this.#reader = new DeltaReader(host, async ({ payload }) => ok(payload));
  }

  connect(hub: Hub): void {
    this.disconnect();
    let work = Promise.resolve();
    const session = hub.connect(
      { host: this.host, remoteAddress: undefined },
      {
        send: async (text) => {
          this.#received.push(text);
          const message = parseServerMessage(text);
          if (message.ok) work = work.then(() => this.#read(message.value));
          else this.faults.push(message.error);
        },
        close: (_code, reason) => void this.faults.push(reason),
        silentMs: () => this.silentMs,
        isAlive: async () => false,
      },
    );
    this.#session = session;
    const chunks = this.#reader.startSession(this.running.units);
    const { epoch, version } = this.running;
    const hello = { type: "hello", agentVersion: "1", host: this.host, epoch, version, chunks };
    session?.receive(
      JSON.stringify({ ...hello, capabilities: this.#capabilities, features: [SESSION_PROTOCOL] }),
    );
  }

  disconnect(): void {
    this.#session?.ended();
    this.#session = undefined;
  }

  take(): string[] {
    const received = this.#received;
    this.#received = [];
    return received;
  }

  async #read(message: ServerMessage): Promise<void> {
    if (message.type === "packs") this.#reader.gather(message.packs);
    else if (message.type === "delta") {
      const read = await this.#reader.read(message, this.running.units);
      if (read.ok) this.#reply(read.value.manifest);
      else this.faults.push(read.error);
    }
  }

  #reply({ epoch, version, units }: Manifest): void {
    if (!this.isRefusing) this.running = { epoch, version, units };
    const reply = this.isRefusing ? { type: "nack", reasons: ["no"] } : { type: "ack" };
    this.#session?.receive(JSON.stringify({ ...reply, epoch, version }));
  }
}

export const documentOf = (type: string, ref: string, spec: object, labels?: object) => {
  const [namespace, name] = ref.split("/");
  const at = type.lastIndexOf("/");
  const metadata = { name, namespace, ...(labels === undefined ? {} : { labels }) };
  return { apiVersion: type.slice(0, at), kind: type.slice(at + 1), metadata, spec };
};

/**
 * Services that no test changes. They make a mesh too large for a full dry compile, and give its
 * unit list several chunks.
 */
export const fillerOf = (count: number) =>
  documentOf("networking.istio.io/v1/ServiceEntry", "filler/filler", {
    hosts: Array.from({ length: count }, (_, i) => `filler-${i}.example.com`),
    ports: [{ number: 443, name: "tls", protocol: "TLS" }],
  });
