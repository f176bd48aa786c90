// A member of the gossip pool, in agents and config servers alike. It connects SWIM (membership/) to sockets (os/), and reports
// which hosts are down.

import { GOSSIP_PORT } from "#agent/api/schema/constants.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { type MemberReport, SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { ANNOUNCEMENT_PREFIX } from "#agent/api/session/restore.ts";
import type { Random, Timer } from "#agent/base/clock.ts";
import { messageOf, stackOf } from "#agent/base/errors.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { HeartbeatEvent } from "#agent/control/supervisor/thread-messages.ts";
import { STREAM_BYTES_MAX } from "#agent/membership/codec.ts";
import type { GossipNet } from "#agent/membership/gossip-net.ts";
import { Keyring } from "#agent/membership/keyring.ts";
import type { MemberView } from "#agent/membership/member.ts";
import type { HeartbeatEndpoint } from "#agent/membership/neighbours.ts";
import type { MemberAddress } from "#agent/membership/roster.ts";
import { Swim } from "#agent/membership/swim.ts";
import { ListenerRepair } from "#agent/os/tcp/listener-repair.ts";
import { GossipSocket } from "#agent/os/udp/gossip-socket.ts";
import type { HostHealth } from "./host-health.ts";
import type { Pool } from "./member-list.ts";
import { ReadinessSync, type ReadinessSyncDeps } from "./readiness-sync.ts";
import { RevocationSync, type SyncDeps } from "./revocation-sync.ts";

export interface GossipConfig {
  /** If true, a predecessor holds the port until this process serves. */
  readonly isSuccessor?: boolean;
  /** The members that were down for the previous process. Each stays down until it replies. */
  readonly down?: readonly string[];
  /** The member name that the server uses. */
  readonly name: string;
  readonly port: number;
  readonly hasIpv6: boolean;
  /** The IPv4 address to bind. Default: all addresses. */
  readonly address?: string | undefined;
}

export interface GossipDeps extends RuntimeDeps {
  readonly random: Random;
  readonly heartbeats: HeartbeatEndpoint | undefined;
  /** See Announcements.receive(). */
  onAnnouncement?(text: string, address: string, forward: () => void): string | undefined;
  /** Absent in a config server. */
  readonly sync?: SyncDeps;
  /** Absent in a config server. */
  readonly readiness?: ReadinessSyncDeps;
  /** Receives the text of another member's sendCheckMessage(). Absent in a config server. */
  onCheckMessage?(text: string, sender: string): void;
  /** As in SwimDeps. */
  isCalled?(host: string): boolean;
  /** Called when traffic to that host should stop or resume, or the host is no longer a member. */
  onHealth(host: string, health: HostHealth | "removed"): void;
}

/** The first byte of a datagram of membership/member-queries.ts. The rest is sealed with the gossip key. */
const QUERY_KIND = { readiness: 5, healthCheck: 6 } as const;
const QUERY_BYTES_MAX = 1_200;
/** Retry interval while the port is in use. */
const RETRY_MS = 500;
/**
 * Retry interval while a predecessor may hold the port. Peers declare a host dead after about a
 * second of silence.
 */
const HANDOVER_RETRY_MS = 20;
const HANDOVER_TRIES = 1_500;
const ANNOUNCEMENT_FANOUT = 4;
const REPLY_BYTES_MAX = 32;
/** All hosts get the keys of a restored server within this time. */
const NEW_EPOCH_STEP_MS = 10_000;

export class GossipSession {
  readonly #config: GossipConfig;
  readonly #deps: GossipDeps;
  readonly #keyring = new Keyring([], randomBytes);
  readonly #swim: Swim;
  readonly #sync: RevocationSync | undefined;
  readonly #readiness: ReadinessSync | undefined;
  readonly #repair: ListenerRepair;
  #socket: GossipSocket | undefined;
  /** `waiting`: for the port and the keys. */
  #state: "waiting" | "running" | "stopped" = "waiting";
  #retry: Timer | undefined;
  #keys: readonly string[] | undefined;
  #epoch: number | undefined;
  /** The key from before a restore, while it is being replaced. */
  #earlier: { readonly key: string; readonly encrypts: boolean; readonly timer: Timer } | undefined;
  #warning: AgentWarning | undefined;

  /**
   * If the port is in use, logs that once and retries in the background, because the predecessor
   * may still hold it. Until then the member receives nothing.
   */
  static async open(config: GossipConfig, deps: GossipDeps): Promise<GossipSession> {
    const session = new GossipSession(config, deps);
    await session.#listen();
    return session;
  }

  private constructor(config: GossipConfig, deps: GossipDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#repair = new ListenerRepair(
      {},
      {
        ...deps,
        sockets: () => this.#socket?.listeners ?? [],
        onReopened: ({ fd }) => this.#socket?.restart(fd),
      },
    );
    const net: GossipNet = {
      send: ({ address, port }, bytes) => this.#socket?.send(address, port, bytes),
      request: ({ address, port }, bytes, onReply) =>
        this.#socket?.request(address, port, bytes, this.#protect(onReply)),
    };
    this.#sync = deps.sync && new RevocationSync(config.name, net, deps.sync);
    this.#readiness =
      deps.readiness &&
      new ReadinessSync(
        config.name,
        (member, text) => this.#sendSealed(QUERY_KIND.readiness, member, text),
        deps.readiness,
      );
    this.#swim = new Swim(
      { name: config.name, server: SERVER_MEMBER },
      {
        ...deps,
        timers: {
          after: (ms, task, slackMs) => deps.timers.after(ms, this.#protect(task), slackMs),
        },
        randomBytes,
        keyring: this.#keyring,
        net,
        onChange: (member) => this.#changed(member),
        onOwnClock: (aheadMs) => this.#onClockSkew(aheadMs),
      },
    );
  }

  /** An internal error ends only its own event. Uncaught, it would end a config server. */
  #protect<Args extends unknown[], T>(run: (...args: Args) => T): (...args: Args) => T | undefined {
    return (...args) => {
      try {
        return run(...args);
      } catch (error) {
        this.#deps.log.error("internal error in gossip", { bug: stackOf(error) });
        return undefined;
      }
    };
  }

  async #listen(tries = 0): Promise<void> {
    const { address, port, hasIpv6 } = this.#config;
    const socket = new GossipSocket(
      { address, port, hasIpv6, streamBytesMax: STREAM_BYTES_MAX },
      {
        onDatagram: this.#protect(
          (bytes: Uint8Array, sender: string) =>
            this.#sync?.receive(bytes, sender) ||
            this.#receiveSealed(bytes, sender) ||
            this.#swim.receive(bytes),
        ),
        onRequest: this.#protect((bytes: Uint8Array, from: string) =>
          isAnnouncement(bytes)
            ? this.#onAnnouncement(bytes, from)
            : (this.#sync?.respond(bytes) ?? this.#swim.respond(bytes)),
        ),
      },
    );
    try {
      await socket.listen();
      if (this.#state === "stopped") socket.close();
      else this.#socket = socket;
      this.#startIfReady();
    } catch (cause) {
      const reason = messageOf(cause);
      const quietTries = this.#config.isSuccessor === true ? HANDOVER_TRIES : 0;
      if (tries === quietTries)
        this.#deps.log.error("cannot listen on the gossip port; retrying", { reason });
      if (this.#state === "stopped") return;
      const afterMs = tries < quietTries ? HANDOVER_RETRY_MS : RETRY_MS;
      this.#retry = this.#deps.timers.after(afterMs, () => void this.#listen(tries + 1));
    }
  }

  /**
   * SWIM starts only once it can receive replies. Otherwise it would consider every member
   * unreachable.
   */
  #startIfReady(): void {
    if (this.#state !== "waiting") return;
    if (this.#socket === undefined || this.#keys === undefined) return;
    this.#state = "running";
    this.#swim.start();
    for (const name of this.#config.down ?? [])
      if (!this.#swim.restoreDown(name)) this.#deps.onHealth(name, "removed");
    this.#sync?.start();
    this.#readiness?.start();
  }

  /** A restored server lacks the key in use, so each host runs the rotation's steps itself. */
  #retainKey(key: string | undefined, encrypts: boolean): void {
    const next = (): void => this.#retainKey(encrypts ? key : undefined, false);
    this.#earlier?.timer.cancel();
    this.#earlier =
      key === undefined
        ? undefined
        : { key, encrypts, timer: this.#deps.timers.after(NEW_EPOCH_STEP_MS, next) };
    this.#fillKeyring();
  }

  #fillKeyring(): void {
    const keys = [...(this.#keys ?? [])];
    if (this.#earlier) keys.splice(this.#earlier.encrypts ? 0 : 1, 0, this.#earlier.key);
    this.#keyring.replace(keys.map((key) => Buffer.from(key, "base64")));
  }

  update({ keys, proof, roster }: Pool): void {
    const before = this.#keys;
    this.#keys = keys;
    // A host that was off during the restore has a key that no other member accepts any more.
    if (proof?.epoch !== this.#epoch) this.#retainKey(before?.[0], this.#swim.accepted > 0);
    else if (keys !== before) this.#fillKeyring();
    this.#epoch = proof?.epoch;
    // Clear gossip's verdict on removed members. From now on, only the snapshot decides about their
    // endpoints.
    for (const name of this.#swim.setMembers(roster)) this.#deps.onHealth(name, "removed");
    this.#startIfReady();
  }

  get members(): readonly MemberReport[] {
    const offsetMs = this.#deps.clock.wallMs() - this.#deps.clock.nowMs();
    return this.#swim.members
      .map(({ name, address, status, sinceMs, incarnation, isDown, rttMs, clockAheadMs }) => ({
        name,
        address,
        status,
        sinceMs: status === "unknown" ? undefined : Math.round(sinceMs + offsetMs),
        incarnation,
        isDown,
        rttMs: rttMs === undefined ? undefined : Math.round(rttMs * 100) / 100,
        ...(clockAheadMs === undefined
          ? {}
          : { clockAheadMs: Math.round(clockAheadMs / 1_000) * 1_000 }),
      }))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** True while it has the port and the keys. */
  get isRunning(): boolean {
    return this.#state === "running";
  }

  sendCheckMessage(member: MemberAddress, text: string): void {
    this.#sendSealed(QUERY_KIND.healthCheck, member, text);
  }

  #sendSealed(kind: number, { address, port }: MemberAddress, text: string): void {
    const sealed = this.#keyring.seal(Buffer.from(text));
    if (sealed) this.#socket?.send(address, port, Buffer.concat([Buffer.of(kind), sealed]));
  }

  /** Returns false for a datagram of another protocol. */
  #receiveSealed(bytes: Uint8Array, sender: string): boolean {
    const { readiness, healthCheck } = QUERY_KIND;
    const [kind] = bytes;
    if ((kind !== readiness && kind !== healthCheck) || bytes.length > QUERY_BYTES_MAX)
      return false;
    const opened = this.#keyring.open(bytes.subarray(1));
    if (opened === undefined) return true;
    const text = Buffer.from(opened).toString();
    if (kind === readiness) this.#readiness?.receive(text, sender);
    else this.#deps.onCheckMessage?.(text, sender);
    return true;
  }

  /** Sends a server's announcement to an agent. Resolves to its reply, or to undefined. */
  announce(address: string, text: string): Promise<string | undefined> {
    return new Promise((resolve) => {
      if (this.#socket === undefined) return resolve(undefined);
      this.#socket.request(address, GOSSIP_PORT, Buffer.from(text), (reply) =>
        resolve(reply && Buffer.from(reply.subarray(0, REPLY_BYTES_MAX)).toString()),
      );
    });
  }

  /** Forwarding reaches the hosts that joined or moved after the server's backup. */
  #onAnnouncement(bytes: Uint8Array, from: string): Uint8Array | undefined {
    const text = Buffer.from(bytes).toString();
    const reply = this.#deps.onAnnouncement?.(text.slice(ANNOUNCEMENT_PREFIX.length), from, () => {
      const others = this.#swim.members.filter(
        ({ name }) => name !== SERVER_MEMBER && name !== this.#config.name,
      );
      for (let i = 0; i < ANNOUNCEMENT_FANOUT; i++) {
        const [member] = others.splice(Math.floor(this.#deps.random.unit() * others.length), 1);
        if (member !== undefined) void this.announce(member.address, text);
      }
    });
    return reply === undefined ? undefined : Buffer.from(reply);
  }

  /** Number of other members in the pool. `members` may list fewer. */
  get size(): number {
    return this.#swim.size;
  }

  /** A clock skew warning. Undefined if this host's clock agrees with the pool. */
  get warning(): AgentWarning | undefined {
    return this.#warning;
  }

  /** Handles an event from the thread that sends and receives this member's heartbeats. */
  onHeartbeatEvent(event: HeartbeatEvent): void {
    switch (event.is) {
      case "opened":
        this.#swim.heartbeatsMoved();
        return;
      case "received":
        this.#swim.heartbeatReceived(event.name);
        return;
      case "missed":
        this.#swim.heartbeatMissed(event.name);
        return;
      case "clock_set":
        this.#swim.clockSet();
        return;
    }
  }

  /** Call when `isCalled` may have become true for some hosts. */
  callsChanged(): void {
    this.#swim.callsChanged();
  }

  /** True if nothing responds at the host's address. */
  isSilent(host: string): boolean {
    return this.#swim.isSilent(host);
  }

  /** Announces that traffic to this host should stop. Probes still get replies until stop(). */
  leave(): void {
    this.#swim.leave();
  }

  announceReadiness(): void {
    this.#readiness?.announce();
  }

  stop(): void {
    this.#state = "stopped";
    this.#retry?.cancel();
    this.#repair.stop();
    this.#swim.stop();
    this.#sync?.stop();
    this.#readiness?.stop();
    this.#earlier?.timer.cancel();
    this.#socket?.close();
  }

  #changed({ name, status, isDown, isLeaving }: MemberView): void {
    this.#deps.log.debug("gossip", { name, status, isDown });
    if (name === SERVER_MEMBER) return;
    this.#deps.onHealth(name, isLeaving ? "leaving" : isDown ? "silent" : "up");
  }

  #onClockSkew(aheadMs: number | undefined): void {
    const { log } = this.#deps;
    if (aheadMs === undefined) {
      this.#warning = undefined;
      log.info("this machine's clock is in sync again");
      return;
    }
    const seconds = Math.round(Math.abs(aheadMs) / 1_000);
    const meaning =
      this.#config.name === SERVER_MEMBER
        ? "hosts reject the certificates that it signs"
        : "certificate validation fails here, and other hosts send it no traffic";
    const found = `this machine's clock is ${seconds} s ${aheadMs < 0 ? "behind" : "ahead of"} most of the mesh: ${meaning}`;
    this.#warning = {
      code: "clock_skew",
      message: found,
      hint: "set it: timedatectl set-ntp true; chronyc makestep",
    };
    log.error(found, { hint: this.#warning.hint });
  }
}

const randomBytes = (count: number): Uint8Array => crypto.getRandomValues(new Uint8Array(count));

const isAnnouncement = (bytes: Uint8Array): boolean =>
  Buffer.from(bytes.subarray(0, ANNOUNCEMENT_PREFIX.length)).toString() === ANNOUNCEMENT_PREFIX;
