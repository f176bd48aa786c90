// Retains the source ports of ended sessions, so that the app sees no new port if the peer resumes
// one (docs/design/mesh-protocol.md). The kernel chose each port, so a peer cannot ask for another.
import { FairSet } from "#agent/base/fair-set.ts";
import type { SessionName, SourcePorts } from "#agent/base/net/datagrams.ts";
import { FileRecord } from "./file-record.ts";
import type { UdpContext } from "./udp-context.ts";

interface Retained {
  readonly name: SessionName;
  readonly ports: SourcePorts;
  readonly untilMs: number;
}

export class RetainedPorts {
  readonly #udp: UdpContext;
  readonly #sessions: FairSet<Retained>;

  constructor(udp: UdpContext) {
    this.#udp = udp;
    this.#sessions = new FairSet(udp.bounds.acceptedMax);
  }

  add(name: SessionName, ports: SourcePorts): void {
    if (ports.flows.length === 0) return;
    const capacity = this.#sessions.admit(name.peerAddress, () => true);
    if (typeof capacity === "object") this.#delete(capacity.evict);
    const untilMs = this.#udp.proxy.context.nowMs() + this.#udp.bounds.outageMs;
    this.#sessions.add(name.peerAddress, { name, ports, untilMs });
  }

  /** Removes and returns the ports of the session that `next` resumes. */
  take(next: SessionName): SourcePorts | undefined {
    const found = [...this.#sessions.of(next.peerAddress)].find(
      ({ name }) => name.key === next.key,
    );
    if (found !== undefined) this.#delete(found);
    return found?.ports;
  }

  sweep(nowMs: number): void {
    for (const one of this.#sessions.all()) if (one.untilMs <= nowMs) this.#delete(one);
  }

  #delete(one: Retained): void {
    this.#sessions.delete(one.name.peerAddress, one);
  }
}

/** The source port of one flow. It outlasts the session and the process. */
export class PortRecord extends FileRecord {
  readonly #flow: number;

  /** `owner` names the verified peer, its address and its target. */
  constructor(udp: UdpContext, owner: string, flow: number) {
    super(udp, "ports", `${flow} ${owner}`);
    this.#flow = flow | 0;
  }

  /** The id must be equal too, because a peer could choose one whose hash collides. */
  get port(): number | undefined {
    const [flow, port] = this.value ?? [];
    return flow === this.#flow ? port : undefined;
  }

  set(port: number): void {
    this.store([this.#flow, port]);
  }
}

export function sourcePortsOf(
  open: Iterable<readonly [id: number, flow: { readonly sourcePort: number | undefined }]>,
): SourcePorts {
  const all = new Map<number, number>();
  for (const [id, { sourcePort }] of open) if (sourcePort !== undefined) all.set(id, sourcePort);
  return { flows: Uint32Array.from(all.keys()), ports: Uint16Array.from(all.values()) };
}
