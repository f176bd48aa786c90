// Finds the hosts that gossip reaches, but whose mesh port this host does not, as behind a firewall.
// A data thread names an address when a session to it fails or falls silent. The main thread then
// dials that port itself until it connects, because clients may have failed over and dial no more.

import { MESH_PORT } from "#agent/api/schema/constants.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { UNREACHABLE_PEERS_MAX } from "#agent/api/session/host-report.ts";
import type { Clock } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";

const PROBE_MS = 2_000;
/** An agent's restart is shorter, or gossip has reported it by then. */
const FAILING_MS_MIN = 6_000;
/** A host is no longer probed if no call has needed it for this long. */
const UNUSED_MS_MAX = 600_000;
const LISTED_MAX = 5;

export interface UnreachablePeersDeps extends TaskDeps {
  readonly clock: Clock;
  /** Undefined unless the address is that of a member which gossip reports as up. */
  liveHostAt(address: string): string | undefined;
  /** Resolves to an errno, or to undefined if the port accepts the connection. */
  dial(target: { address: string; port: number }): Promise<string | undefined>;
}

interface Peer {
  readonly host: string;
  readonly sinceMs: number;
  usedMs: number;
  /** Set once it has failed for FAILING_MS_MIN. */
  error?: string;
}

export class UnreachablePeers implements Subsystem {
  readonly #deps: UnreachablePeersDeps;
  /** By address. */
  readonly #peers = new Map<string, Peer>();
  readonly #task: PeriodicTask;

  constructor(deps: UnreachablePeersDeps) {
    this.#deps = deps;
    const everyMs = () => (this.#peers.size > 0 ? PROBE_MS : undefined);
    this.#task = new PeriodicTask({ everyMs }, deps, async () => {
      await Promise.all([...this.#peers].map(([address, peer]) => this.#probe(address, peer)));
    });
  }

  suspect(address: string): void {
    const nowMs = this.#deps.clock.nowMs();
    const known = this.#peers.get(address);
    if (known !== undefined) known.usedMs = nowMs;
    if (known !== undefined || this.#peers.size >= UNREACHABLE_PEERS_MAX) return;
    const host = this.#deps.liveHostAt(address);
    if (host === undefined || this.#task.isStopped) return;
    this.#peers.set(address, { host, sinceMs: nowMs, usedMs: nowMs });
    if (this.#peers.size === 1) this.#task.start();
  }

  get warning(): AgentWarning | undefined {
    const peers = [...this.#peers.values()].flatMap(({ host, error }) =>
      error === undefined ? [] : { host, error },
    );
    if (peers.length === 0) return undefined;
    const named = peers.map(({ host, error }) => `${host} (${error})`);
    return {
      code: "peer_unreachable",
      message: `gossip reaches these hosts, but TCP port ${MESH_PORT} does not: ${formatList(named, LISTED_MAX)}`,
      hint: `open TCP ${MESH_PORT} from this host to them, in both hosts' firewalls and between them`,
      peers,
    };
  }

  stop(): void {
    this.#task.stop();
  }
  readonly handOver = this.stop;

  async #probe(address: string, peer: Peer): Promise<void> {
    const { clock, log, liveHostAt, dial } = this.#deps;
    const isWanted = () =>
      liveHostAt(address) === peer.host && clock.nowMs() - peer.usedMs < UNUSED_MS_MAX;
    const error = isWanted() ? await dial({ address, port: MESH_PORT }) : undefined;
    if (error === undefined) this.#peers.delete(address);
    if (error === undefined || clock.nowMs() - peer.sinceMs < FAILING_MS_MIN) return;
    if (peer.error === undefined)
      log.warn("cannot connect to the mesh port of a live host", {
        host: peer.host,
        address,
        error,
      });
    peer.error = error;
  }
}
