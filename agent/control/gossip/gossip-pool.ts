// This host's membership in the gossip pool. Publishes the health of other hosts to the data
// threads.

import { GOSSIP_PORT } from "#agent/api/schema/constants.ts";
import { type MembersResponse, SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import type { Random } from "#agent/base/clock.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { HeartbeatEvent } from "#agent/control/supervisor/thread-messages.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { HeartbeatPlan } from "#agent/membership/heartbeats.ts";
import type { HeartbeatEndpoint } from "#agent/membership/neighbours.ts";
import type { HeartbeatPorts } from "#agent/os/udp/heartbeat-sockets.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";
import { CrossNetworkHosts } from "./cross-network-hosts.ts";
import { DownHostsFile } from "./down-hosts-file.ts";
import type { GossipDeps, GossipSession } from "./gossip-session.ts";
import { type HostHealth, HostHealthTable } from "./host-health.ts";
import { PoolList } from "./member-list.ts";
import { ReadinessOverrides } from "./readiness-overrides.ts";
import type { ReadinessSyncDeps } from "./readiness-sync.ts";
import type { SyncDeps } from "./revocation-sync.ts";
import { UnreachablePeers, type UnreachablePeersDeps } from "./unreachable-peers.ts";

export interface GossipPoolConfig {
  readonly hasIpv6: boolean;
  /** The IPv4 address to bind. Default: all addresses. */
  readonly address?: string | undefined;
}

export interface GossipPoolDeps
  extends Pick<GossipDeps, "onAnnouncement" | "onCheckMessage">,
    Pick<SyncDeps, "revocations" | "control">,
    Pick<ReadinessSyncDeps, "ownReadiness" | "onReadiness">,
    Pick<UnreachablePeersDeps, "dial">,
    RuntimeDeps {
  readonly random: Random;
  readonly files: StateFiles;
  readonly slots: Slots;
  /** Passes the plan to the data thread that sends heartbeats. See DataThreads. */
  sendHeartbeats(plan: HeartbeatPlan | undefined): void;
  /** Called when a host is marked down or up. */
  onChange(): void;
  /** Called when the member list has changed. */
  onMembers?(): void;
}

export interface PoolHealth {
  readonly overrides: ReadinessByKey;
  /** The hosts that are down. */
  readonly down: readonly string[];
}

export class GossipPool implements Subsystem {
  readonly list: PoolList;
  readonly readiness: ReadinessOverrides;
  readonly unreachable: UnreachablePeers;
  readonly #config: GossipPoolConfig;
  readonly #deps: GossipPoolDeps;
  readonly #hosts: HostHealthTable;
  readonly #crossNetworkHosts: CrossNetworkHosts;
  readonly #downFile: DownHostsFile;
  #session: GossipSession | undefined;
  #hasLeft = false;
  #ports: HeartbeatPorts | undefined;
  readonly #heartbeats: HeartbeatEndpoint = {
    portFor: (address) => (address.includes(":") ? this.#ports?.ipv6 : this.#ports?.ipv4),
    update: (plan) => this.#deps.sendHeartbeats(plan),
    isNeighbour: (name) => name !== SERVER_MEMBER,
  };

  constructor(config: GossipPoolConfig, deps: GossipPoolDeps) {
    this.#config = config;
    this.#deps = deps;
    this.list = new PoolList({
      ...deps,
      onChange: (pool) => {
        this.#session?.update(pool);
        deps.onMembers?.();
      },
    });
    this.readiness = new ReadinessOverrides(deps);
    this.#hosts = new HostHealthTable(deps);
    this.unreachable = new UnreachablePeers({
      ...deps,
      liveHostAt: (address) =>
        this.list.pool?.roster.entries.find(
          (one) =>
            one.address === address && one.name !== SERVER_MEMBER && !this.#hosts.isDown(one.name),
        )?.name,
    });
    this.#downFile = new DownHostsFile(deps, () =>
      this.#hosts.down.filter((host) => this.#hosts.hasEndpoints(host) && this.addressOf(host)),
    );
    this.#crossNetworkHosts = new CrossNetworkHosts({
      ...deps,
      onHealth: (host, health) => this.#setHealth(host, health),
    });
  }

  get report(): Omit<MembersResponse, "observer"> {
    const members = this.#session?.members ?? [];
    const unlisted = (this.#session?.size ?? 0) - members.length;
    return { members, ...(unlisted > 0 ? { unlisted } : {}) };
  }

  get warning(): GossipSession["warning"] {
    return this.#session?.warning;
  }

  addressOf(host: string): string | undefined {
    return this.list.pool?.roster.get(host)?.address;
  }

  get isRunning(): boolean {
    return this.#session?.isRunning === true;
  }

  /** See GossipDeps.onCheckMessage. */
  sendCheckMessage(host: string, text: string): void {
    const member = host === SERVER_MEMBER ? undefined : this.list.pool?.roster.get(host);
    if (member !== undefined) this.#session?.sendCheckMessage(member, text);
  }

  apply(snapshot: Snapshot): void {
    this.#hosts.useSnapshot(snapshot);
    this.readiness.useSnapshot(snapshot);
    this.#session?.callsChanged();
  }

  announceReadiness(): void {
    this.#session?.announceReadiness();
  }

  get health(): PoolHealth {
    return { overrides: this.readiness.all, down: this.#hosts.down };
  }

  /** An old process has left gossip, so it follows the serving agent's view. */
  useHealth({ overrides, down }: PoolHealth): void {
    this.readiness.replace(overrides);
    for (const host of new Set([...this.#hosts.down, ...down]))
      this.#hosts.set(host, down.includes(host) ? "silent" : "up");
  }

  /** Restores the previous process's view of other hosts. Call it before the first snapshot. */
  async loadHealth(): Promise<void> {
    await Promise.all([this.readiness.load(), this.#downFile.load()]);
    for (const host of this.#downFile.loaded) this.#hosts.set(host, "silent");
  }

  /**
   * Loads the state and code for join(). A successor calls it before its predecessor stops
   * gossiping.
   */
  async load(): Promise<typeof GossipSession> {
    await this.list.load();
    return (await import("./gossip-session.ts")).GossipSession; // lazy: loaded only once traffic flows
  }

  /** Joins the pool under this host name. Traffic does not wait for it. */
  async join(name: string, isSuccessor: boolean): Promise<void> {
    const session = await (await this.load()).open(
      {
        hasIpv6: this.#config.hasIpv6,
        address: this.#config.address,
        name,
        port: GOSSIP_PORT,
        isSuccessor,
        down: this.#downFile.loaded,
      },
      {
        ...this.#deps,
        heartbeats: this.#heartbeats,
        sync: { ...this.#deps, list: this.list },
        readiness: {
          ...this.#deps,
          overrides: this.readiness,
          roster: () => this.list.pool?.roster,
          hasServer: () => this.#deps.control()?.session.status.state === "open",
        },
        isCalled: (host) => this.#hosts.hasEndpoints(host),
        onHealth: (host, health) =>
          health === "removed" ? this.#forget(host) : this.#setHealth(host, health),
      },
    );
    if (this.#hasLeft) return session.stop();
    this.#session = session;
    if (this.list.pool !== undefined) session.update(this.list.pool);
    this.#deps.sendHeartbeats({ sent: [], awaited: [] });
  }

  onHeartbeatEvent(event: HeartbeatEvent): void {
    if (event.is === "opened") this.#ports = event.ports;
    this.#session?.onHeartbeatEvent(event);
  }

  /** Ejects a host of another network, which belongs to another gossip pool. */
  markUnreachable(host: string): void {
    if (!this.#hasLeft) this.#crossNetworkHosts.markUnreachable(host);
  }

  #forget(host: string): void {
    if (this.#hosts.isDown(host)) this.#downFile.storeSoon();
    this.#hosts.set(host, "up");
  }

  #setHealth(host: string, health: HostHealth): void {
    const { log } = this.#deps;
    const isDown = health !== "up";
    const wasDown = this.#hosts.isDown(host);
    this.#hosts.set(host, health);
    if (isDown !== wasDown) this.#downFile.storeSoon();
    if (isDown && !wasDown)
      log.warn("host is down; no longer sending traffic to it", { host, health });
    else if (wasDown && !isDown) log.info("host is up again; sending traffic to it", { host });
  }

  /**
   * Gossip continues until the successor serves. A gateway between networks would reset the
   * connections of a silent host.
   */
  pause(): void {
    this.readiness.store();
    this.#downFile.flush();
    this.list.flush();
  }

  /**
   * Stops gossiping without announcing a leave, because a successor continues as the same member.
   */
  handOver(): void {
    this.#deps.sendHeartbeats(undefined);
    this.#ports = undefined;
    this.#session?.stop();
    this.#session = undefined;
  }

  /** Announces to the other members that they should stop sending traffic. */
  leave(): void {
    this.#session?.leave();
  }

  stop(): void {
    this.#hasLeft = true;
    this.#hosts.stop();
    this.#crossNetworkHosts.stop();
    this.leave();
  }

  /** Call it after the drain. */
  close(): void {
    this.#session?.stop();
    this.#downFile.flush();
    this.list.flush();
  }
}
