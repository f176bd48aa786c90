// A member of the gossip pool, in agents and config servers alike. It connects SWIM (membership/) to sockets (os/), and reports
// which hosts are down.
import type { AgentWarning } from "../../api/session/admin.ts";
import { type MemberReport, SERVER_MEMBER } from "../../api/session/gossip.ts";
import type { Clock, Random, Timer, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { STREAM_BYTES_MAX } from "../../membership/codec.ts";
import { Keyring } from "../../membership/keyring.ts";
import type { MemberView } from "../../membership/member.ts";
import type { HeartbeatEndpoint } from "../../membership/neighbours.ts";
import { Swim } from "../../membership/swim.ts";
import { GossipSocket } from "../../os/udp/gossip-socket.ts";
import type { HeartbeatEvent } from "../supervisor/thread-messages.ts";
import type { HostHealth } from "./host-health.ts";
import type { Pool } from "./member-list.ts";

export interface GossipConfig {
  /** A predecessor keeps the port until this process serves. */
  readonly isSuccessor?: boolean;
  /** As the server calls this member. */
  readonly name: string;
  readonly port: number;
  readonly hasIpv6: boolean;
  /** The IPv4 address to bind. Default: all addresses. */
  readonly address?: string | undefined;
}

export interface GossipDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
  readonly heartbeats: HeartbeatEndpoint | undefined;
  /** As in SwimDeps. */
  isCalled?(host: string): boolean;
  /** Traffic should, or should not, go to that host. */
  onHealth(host: string, health: HostHealth): void;
}

/** The port is taken: how soon it is tried again. */
const RETRY_MS = 500;
/** The same while a predecessor may have it. Peers take a host for dead after about a second of silence. */
const HANDOVER_RETRY_MS = 20;
const HANDOVER_TRIES = 1_500;

export class GossipSession {
  readonly #config: GossipConfig;
  readonly #deps: GossipDeps;
  readonly #keyring = new Keyring([], randomBytes);
  readonly #swim: Swim;
  #socket: GossipSocket | undefined;
  #isStarted = false;
  #isStopped = false;
  #retry: Timer | undefined;
  #keys: readonly string[] | undefined;
  #warning: AgentWarning | undefined;

  /** Without its port the member is there and hears nobody: it says so once, and tries
   *  again, for whoever has the port may be the process that this one replaces. */
  static async open(config: GossipConfig, deps: GossipDeps): Promise<GossipSession> {
    const session = new GossipSession(config, deps);
    await session.#listen();
    return session;
  }

  private constructor(config: GossipConfig, deps: GossipDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#swim = new Swim(
      { name: config.name, tracksAll: config.name === SERVER_MEMBER },
      {
        ...deps,
        randomBytes,
        keyring: this.#keyring,
        net: {
          send: ({ address, port }, bytes) => this.#socket?.send(address, port, bytes),
          request: ({ address, port }, bytes, onReply) =>
            this.#socket?.request(address, port, bytes, onReply),
        },
        onChange: (member) => this.#changed(member),
        onOwnClock: (aheadMs) => this.#onClockSkew(aheadMs),
      },
    );
  }

  async #listen(tries = 0): Promise<void> {
    const { address, port, hasIpv6 } = this.#config;
    const socket = new GossipSocket(
      { address, port, hasIpv6, streamBytesMax: STREAM_BYTES_MAX },
      {
        onDatagram: (bytes) => this.#swim.receive(bytes),
        onRequest: (bytes) => this.#swim.respond(bytes),
      },
    );
    try {
      await socket.listen();
      if (this.#isStopped) socket.close();
      else this.#socket = socket;
      this.#startIfReady();
    } catch (cause) {
      const reason = cause instanceof Error ? cause.message : String(cause);
      const quietTries = this.#config.isSuccessor === true ? HANDOVER_TRIES : 0;
      if (tries === quietTries)
        this.#deps.log.error("no part in the gossip pool for now", { reason });
      if (this.#isStopped) return;
      const afterMs = tries < quietTries ? HANDOVER_RETRY_MS : RETRY_MS;
      this.#retry = this.#deps.timers.after(afterMs, () => void this.#listen(tries + 1));
    }
  }

  /** Not before it can hear answers: it would take everybody for unreachable. */
  #startIfReady(): void {
    if (this.#isStarted || this.#isStopped) return;
    if (this.#socket === undefined || this.#keys === undefined) return;
    this.#isStarted = true;
    this.#swim.start();
  }

  update({ keys, roster }: Pool): void {
    if (keys !== this.#keys) this.#keyring.replace(keys.map((key) => Buffer.from(key, "base64")));
    this.#keys = keys;
    // The snapshot decides what remains of a removed member.
    for (const name of this.#swim.setMembers(roster)) this.#deps.onHealth(name, "up");
    this.#startIfReady();
  }

  get members(): readonly MemberReport[] {
    const offsetMs = this.#deps.clock.wallMs() - this.#deps.clock.nowMs();
    return this.#swim.members
      .map(({ name, address, status, sinceMs, incarnation, isDown, rttMs, clockAheadMs }) => ({
        name,
        address,
        status,
        sinceMs: status === "unheard" ? undefined : Math.round(sinceMs + offsetMs),
        incarnation,
        isDown,
        rttMs: rttMs === undefined ? undefined : Math.round(rttMs * 100) / 100,
        ...(clockAheadMs === undefined
          ? {}
          : { clockAheadMs: Math.round(clockAheadMs / 1_000) * 1_000 }),
      }))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Other members of the pool. `members` may have fewer. */
  get size(): number {
    return this.#swim.size;
  }

  /** Undefined: this host's clock is right, as far as the pool can tell. */
  get warning(): AgentWarning | undefined {
    return this.#warning;
  }

  /** From whoever runs this member's end of heartbeats. */
  onHeartbeatEvent(event: HeartbeatEvent): void {
    switch (event.is) {
      case "opened":
        this.#swim.heartbeatsMoved();
        return;
      case "heard":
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

  /** `isCalled` may have become true for some hosts. */
  callsChanged(): void {
    this.#swim.callsChanged();
  }

  /** Nobody answers at the host's address. */
  isSilent(host: string): boolean {
    return this.#swim.isSilent(host);
  }

  /** No more traffic should come here; questions are answered until stop(). */
  leave(): void {
    this.#swim.leave();
  }

  stop(): void {
    this.#isStopped = true;
    this.#retry?.cancel();
    this.#swim.stop();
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
      log.info("this machine's clock is right again");
      return;
    }
    const seconds = Math.round(Math.abs(aheadMs) / 1_000);
    const meaning =
      this.#config.name === SERVER_MEMBER
        ? "hosts refuse the certificates it signs"
        : "certificates do not hold here, and other hosts send it no traffic";
    const found = `this machine's clock is ${seconds} s ${aheadMs < 0 ? "behind" : "ahead of"} most of the mesh: ${meaning}`;
    this.#warning = { found, next: "set it: timedatectl set-ntp true; chronyc makestep" };
    log.error(found, { next: this.#warning.next });
  }
}

const randomBytes = (count: number): Uint8Array => crypto.getRandomValues(new Uint8Array(count));
