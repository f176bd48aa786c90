// Anti-entropy for revocations and gossip keys (ADR 124). A host queries random members for a
// checksum, and pulls from one that differs (revocation-transfer.ts). These messages use no gossip
// key, so a host that has missed a whole key rotation recovers too.
//
//   UDP  0x02 NAME NONCE HOUR CHANGED                          query; CHANGED is 1 after a recent change
//   UDP  0x03 NONCE COOKIE HOUR SIZE CHECKSUM EPOCH GENERATION reply, to the address that the server lists
//   TCP  0x04 NAME COOKIE \n REQUEST                           transfer
//
// The cookie proves that address, so only members can cause a certificate check.
import { areKeysNewer, SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { type Random, SLACK_MS, type Timers } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { GossipNet } from "#agent/membership/gossip-net.ts";
import type { MemberAddress } from "#agent/membership/roster.ts";
import type { TransferDeps } from "./revocation-transfer.ts";

const [QUERY, REPLY, TRANSFER] = [2, 3, 4];
const ROUND_MS = 1_000;
/** Members queried in each round while the host has no server. */
const FANOUT = 3;
/** With a server, one member is queried this rarely, in case that server has lost its store. */
const CONNECTED_ROUNDS = 5;
/** Queries announce a change for this long, because a session can be open and deliver nothing. */
const CHANGED_ROUNDS = 3;
/**
 * Replies per sender and name. A flood of replies would use up this host's datagram limit at the
 * named member. A limit per name alone would let any sender block that member's queries.
 */
const REPLIES: Budget = { burst: 3, refillMs: 500 };
const HEAD_BYTES_MAX = 256;
const REQUEST_BYTES_MAX = 262_144;
/** Pages per member, in each direction. One costs about 20 ms. */
const PAGES: Budget = { burst: 50, refillMs: 1_000 };
/** A full cache of members is cleared. */
const CACHED_MAX = 1_024;

export interface SyncDeps extends TransferDeps {
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
}

export class RevocationSync {
  readonly #name: string;
  readonly #net: GossipNet;
  readonly #deps: SyncDeps;
  readonly #cookieKey = crypto.randomUUID();
  readonly #pages: KeyedRateLimiter;
  readonly #replies: KeyedRateLimiter;
  /** The open queries by nonce, oldest first. */
  readonly #queries = new Map<string, MemberAddress>();
  /** Each member's state at the last pull. The same state is not pulled again. */
  readonly #pulled = new Map<string, string>();
  /** The versions of the list and the keys, and the round that first saw them. */
  #seen = { state: "", round: 0 };
  #rounds = 0;
  #hasPeerChanged = false;
  readonly #task: PeriodicTask;

  constructor(name: string, net: GossipNet, deps: SyncDeps) {
    this.#name = name;
    this.#net = net;
    this.#deps = deps;
    this.#pages = new KeyedRateLimiter(PAGES, deps.clock);
    this.#replies = new KeyedRateLimiter(REPLIES, deps.clock);
    this.#task = new PeriodicTask({ everyMs: ROUND_MS, slackMs: SLACK_MS }, deps, () =>
      this.#runRound(),
    );
  }

  start(): void {
    this.#task.start();
    this.#runRound();
  }

  #runRound(): void {
    const round = this.#rounds++;
    const { control, list, revocations } = this.#deps;
    const state = `${revocations.list.sequence} ${list.pool?.proof?.signature}`;
    if (state !== this.#seen.state) this.#seen = { state, round };
    const hasChanged = round - this.#seen.round < CHANGED_ROUNDS;
    if (hasChanged || this.#hasPeerChanged || control()?.session.status.state !== "open")
      this.#query(FANOUT, hasChanged);
    else if (round % CONNECTED_ROUNDS === 0) this.#query(1, false);
    this.#hasPeerChanged = false;
  }

  stop(): void {
    this.#task.stop();
  }

  /** Returns false for a datagram of another protocol. */
  receive(bytes: Uint8Array, sender: string): boolean {
    if (bytes[0] === QUERY) this.#onQuery(wordsOf(bytes), sender);
    else if (bytes[0] === REPLY) this.#onReply(wordsOf(bytes));
    else return false;
    return true;
  }

  /** Returns undefined for a request of another protocol, and for one that is dropped. */
  respond(bytes: Uint8Array): Promise<Uint8Array | undefined> | undefined {
    if (bytes[0] !== TRANSFER || bytes.length > REQUEST_BYTES_MAX) return undefined;
    const [name = "", cookie] = wordsOf(bytes);
    const member = this.#deps.list.pool?.roster.get(name);
    if (!member || cookie !== this.#cookieOf(member) || this.#pages.take(`to ${name}`) > 0)
      return undefined;
    return import("./revocation-transfer.ts")
      .then(({ respondTo }) => respondTo(name, bytes.subarray(bytes.indexOf(10) + 1), this.#deps))
      .catch(() => void this.#deps.log.debug("rejected a revocation transfer", { host: name }));
  }

  #query(count: number, hasChanged: boolean): void {
    const { list, random, revocations } = this.#deps;
    const all = list.pool?.roster.entries ?? [];
    const at = Math.floor(random.unit() * all.length);
    const members = Array.from(
      { length: Math.min(all.length, count + 2) },
      (_, i) => all[(at + i) % all.length] as MemberAddress,
    ).filter(({ name }) => name !== this.#name && name !== SERVER_MEMBER);
    for (const member of members.slice(0, count)) {
      const nonce = crypto.randomUUID();
      this.#queries.set(nonce, member);
      const words = [this.#name, nonce, revocations.list.expiredHour, Number(hasChanged)];
      this.#net.send(member, messageOf(QUERY, ...words));
    }
    for (const nonce of [...this.#queries.keys()].slice(0, -3 * FANOUT))
      this.#queries.delete(nonce);
  }

  #onQuery([name = "", nonce = "", theirHour, changed]: readonly string[], sender: string): void {
    const [{ pool }, { list }] = [this.#deps.list, this.#deps.revocations];
    const member = pool?.roster.get(name);
    if (member === undefined || pool?.proof === undefined) return;
    if (this.#replies.take(`${sender} ${name}`) > 0) return;
    this.#hasPeerChanged ||= changed === "1";
    const hour = Math.max(list.expiredHour, Number(theirHour) || 0);
    const state = [
      hour,
      list.sizeAfter(hour),
      list.checksumAfter(hour),
      pool.proof.epoch,
      pool.proof.generation,
    ];
    this.#net.send(member, messageOf(REPLY, nonce, this.#cookieOf(member), ...state));
  }

  #onReply([nonce = "", cookie = "", ...state]: readonly string[]): void {
    const { list, revocations, log } = this.#deps;
    const [member, own] = [this.#queries.get(nonce), list.pool?.proof];
    if (member === undefined || own === undefined) return;
    this.#queries.delete(nonce);
    const [hour = 0, size = 0, checksum, epoch = 0, generation = 0] = state.map(Number);
    // A member with a shorter list pulls first. Otherwise all hosts would load the few that lag.
    const differs =
      (size >= revocations.list.sizeAfter(hour) &&
        checksum !== revocations.list.checksumAfter(hour)) ||
      areKeysNewer({ epoch, generation }, own);
    if (!differs || this.#pulled.get(member.name) === state.join()) return;
    if (this.#pulled.size >= CACHED_MAX) this.#pulled.clear();
    this.#pulled.set(member.name, state.join());
    this.#pull(member, cookie).catch(() => {
      this.#pulled.delete(member.name);
      log.debug("revocation transfer failed; will retry", { host: member.name });
    });
  }

  async #pull(member: MemberAddress, cookie: string): Promise<void> {
    const { pullFrom } = await import("./revocation-transfer.ts"); // few hosts need it
    const head = messageOf(TRANSFER, this.#name, cookie);
    await pullFrom(
      (body) =>
        new Promise((resolve) => {
          if (this.#pages.take(`from ${member.name}`) > 0) resolve(undefined);
          else this.#net.request(member, Buffer.concat([head, body]), resolve);
        }),
      this.#deps,
    );
  }

  #cookieOf({ name, address }: MemberAddress): string {
    const hmac = process.getBuiltinModule("node:crypto").createHmac("sha256", this.#cookieKey);
    return hmac.update(`${name} ${address}`).digest("base64url").slice(0, 16);
  }
}

const messageOf = (kind: number, ...words: readonly (string | number)[]): Uint8Array =>
  Buffer.from(`${String.fromCharCode(kind)}${words.join(" ")}\n`, "latin1");

function wordsOf(bytes: Uint8Array): string[] {
  const [head = ""] = Buffer.from(bytes.subarray(1, HEAD_BYTES_MAX)).toString("latin1").split("\n");
  return head.split(" ");
}
