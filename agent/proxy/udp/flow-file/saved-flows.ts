// Lists a thread's outbound flows in the flow file. The next process restores them, because a client
// that only receives sends no datagram to start its flow again (docs/design/upgrade.md#udp-flows).
//
//   length (4 bytes) | hash of the text (4 bytes) | a Checkpoint in JSON
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { OutboundFlow } from "#agent/proxy/udp/outbound-flow.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { keyHash } from "#agent/resilience/consistent-hash.ts";
import { FLOW_FILE } from "./file-record.ts";
import { FlowAffinity } from "./flow-affinity.ts";

/** The format is shared between builds. */
export interface SavedFlow {
  readonly flowKey: string;
  readonly from: OriginalDestination;
  readonly to: OriginalDestination;
  readonly identity: string;
  readonly sender: "program" | "container" | "gateway";
  /** The port of the listener, and the name of its workload. */
  readonly listener: number;
  readonly workload: string | undefined;
}

interface Checkpoint {
  readonly flows: readonly SavedFlow[];
}

interface SavedFlowsDeps {
  tables(): Iterable<readonly [listener: number, Iterable<readonly [string, OutboundFlow]>]>;
  restore(flow: SavedFlow): void;
}

const HEADER_BYTES = 8;
const FLOWS_MAX = 8_192;
/** The space of each thread. The file is sparse. */
const LIST_BYTES = 4 << 20;
const BYTES_MAX = LIST_BYTES - HEADER_BYTES;
/** In an upgrade, the old process writes its list after this one has started. */
const POLL_MS = 1_000;
const POLLS = 15;

export class SavedFlows {
  readonly #udp: UdpContext;
  readonly #deps: SavedFlowsDeps;
  readonly #offset: number;
  /** Identifies the list that this thread has read or written last. 0: an empty one. */
  #hash = 0;

  /** A thread inherits the listeners of the thread with its index, and so its flows. */
  constructor(udp: UdpContext, thread: number, deps: SavedFlowsDeps) {
    this.#offset = FLOW_FILE.savedFlows + thread * LIST_BYTES;
    this.#udp = udp;
    this.#deps = deps;
  }

  /** Restores the listed flows, now and for a while. */
  watch(polls = POLLS): void {
    if (polls > 0) this.#udp.proxy.deps.wheel.after(POLL_MS, () => this.watch(polls - 1));
    this.#read();
  }

  /** Prepares for a crash. It omits flows whose clients keep sending, so that it stays cheap. */
  checkpoint(): void {
    this.#write(({ mostlyReceives }) => mostlyReceives);
  }

  /** Call it when the thread stops. */
  saveAll(): void {
    this.#write(() => true);
  }

  #write(isWanted: (flow: OutboundFlow) => boolean): void {
    const { flowFile } = this.#udp;
    if (flowFile === undefined) return;
    this.#read();
    const flows = [...this.#deps.tables()]
      .flatMap(([listener, table]) =>
        [...table]
          .filter(([, flow]) => flow.hasEndpoint && isWanted(flow))
          .map(([flowKey, flow], rank) => ({ rank, saved: { ...flow.saved, flowKey, listener } })),
      )
      // At the limit, each listener keeps its oldest flows.
      .sort((a, b) => a.rank - b.rank)
      .slice(0, FLOWS_MAX)
      .map(({ saved }) => saved);
    if (flows.length === 0 && this.#hash === 0) return;
    const checkpoint: Checkpoint = { flows };
    const text = JSON.stringify(checkpoint);
    const body = new TextEncoder().encode(text);
    if (body.length > BYTES_MAX) return;
    this.#hash = flows.length === 0 ? 0 : keyHash(text);
    const header = Int32Array.of(body.length, this.#hash);
    flowFile.write(body, this.#offset + HEADER_BYTES);
    flowFile.write(new Uint8Array(header.buffer), this.#offset);
  }

  #read(): void {
    const { flowFile, proxy } = this.#udp;
    const header = new Int32Array(2);
    flowFile?.read(new Uint8Array(header.buffer), this.#offset);
    const [length = 0, hash = 0] = header;
    if (hash === 0 || hash === this.#hash || length <= 0 || length > BYTES_MAX) return;
    const body = new Uint8Array(length);
    flowFile?.read(body, this.#offset + HEADER_BYTES);
    const text = new TextDecoder().decode(body);
    if (keyHash(text) !== hash) return; // a write is in progress, or has failed
    this.#hash = hash;
    try {
      const { flows } = JSON.parse(text) as Checkpoint;
      // A flow without a record has ended or expired.
      for (const flow of flows)
        if (new FlowAffinity(this.#udp, flow.identity, flow.from, flow.to).isSet)
          this.#deps.restore(flow);
    } catch (error) {
      proxy.deps.bug(error);
    }
  }
}
