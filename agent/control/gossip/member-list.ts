// The gossip pool's keys and members, which the server sends in full or as deltas
// (docs/design/gossip.md). They are persisted (mode 0600), so that a restarted agent can rejoin
// without a server, and needs no full list from one.
import {
  areKeysNewer,
  GOSSIP_MEMBERS_MAX,
  isPoolTag,
  type KeysProof,
  type MemberChange,
  type PoolAccess,
  type PoolTags,
  peerOfEntry,
  SERVER_GOSSIP_PORT,
  SERVER_MEMBER,
} from "#agent/api/session/gossip.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { Roster } from "#agent/membership/roster.ts";
import { isKeysProof, parseGossipView } from "./gossip-view.ts";

export interface Pool {
  /** As in GossipView. */
  readonly keys: readonly string[];
  readonly proof?: KeysProof | undefined;
  readonly roster: Roster;
}

export interface PoolListDeps {
  /** If absent, the list is kept in memory only. */
  readonly files?: StateFiles | undefined;
  readonly timers: Timers;
  readonly log: Log;
  onChange(pool: Pool): void;
}

const FILE = "gossip.json";
const FILE_BYTES_MAX = 4 * 1_048_576;
/** The delay after a write grows with the list, so that the write rate in bytes stays constant. */
const WRITE_PAUSE_MS_PER_MEMBER = 5;

export class PoolList {
  /** Undefined until received from the server or loaded from disk. */
  pool: Pool | undefined;
  /** Undefined if there is no list, or the last delta did not apply. */
  tags: PoolTags | undefined;
  readonly #deps: PoolListDeps;
  #loaded: Promise<void> | undefined;
  #isUnsaved = false;
  #pause: Timer | undefined;

  constructor(deps: PoolListDeps) {
    this.#deps = deps;
  }

  /** Loads the list from disk, once. A list that the server sent meanwhile wins. Never rejects. */
  load(): Promise<void> {
    this.#loaded ??= this.#read().catch((cause: unknown) =>
      this.#deps.log.warn("stored gossip member list is corrupt; waiting for the server's", {
        file: FILE,
        cause: String(cause),
      }),
    );
    return this.#loaded;
  }

  /** Applies a delta. On error, the pool is unchanged and the tags are cleared. */
  apply({ from, to, put, remove, access }: MemberChange): Result<void, string> {
    const base = from !== undefined && from === this.tags?.list ? this.pool : undefined;
    const { keys, proof } =
      (this.#hasNewerKeys(access?.proof) ? this.pool : (access ?? base)) ?? {};
    const accessTag = access?.tag ?? this.tags?.access;
    if ((from !== undefined && base === undefined) || !keys || !accessTag)
      return this.#reject("a member change does not apply to this host's member list");
    const peers = put.map(peerOfEntry);
    const hosts = base?.roster.changed(peers, remove) ?? Roster.of(peers);
    const roster = access === undefined ? hosts : withServer(hosts, access);
    if (roster.size > GOSSIP_MEMBERS_MAX) return this.#reject("the member list is too long");
    this.set({ keys, proof, roster }, { list: to, access: accessTag });
    return ok(undefined);
  }

  /** A peer or another server may be ahead of this session's server. */
  #hasNewerKeys(offered: KeysProof | undefined): boolean {
    const own = this.pool?.proof;
    return own !== undefined && own.signer === offered?.signer && areKeysNewer(own, offered);
  }

  /** Passes the newest list to the state files without the usual delay. */
  flush(): void {
    this.#pause?.cancel();
    this.#pause = undefined;
    const { pool, tags } = this;
    if (!this.#isUnsaved || pool === undefined) return;
    this.#isUnsaved = false;
    const members = pool.roster.entries.map(({ ringPosition: _, ...member }) => member);
    void this.#deps.files?.store(
      FILE,
      `${JSON.stringify({ keys: pool.keys, proof: pool.proof, members, tags })}\n`,
    );
  }

  #reject(reason: string): Result<void, string> {
    this.tags = undefined;
    return err(reason);
  }

  /** Replaces the pool, stores it, and reports the change. */
  set(pool: Pool, tags?: PoolTags): void {
    const hasNewKeys = pool.keys.join() !== this.pool?.keys.join();
    this.pool = pool;
    this.tags = tags;
    this.#isUnsaved = this.#deps.files !== undefined;
    if (this.#isUnsaved && (hasNewKeys || this.#pause === undefined)) this.#save();
    this.#deps.onChange(pool);
  }

  #save(): void {
    this.flush();
    const pauseMs = WRITE_PAUSE_MS_PER_MEMBER * (this.pool?.roster.size ?? 0);
    this.#pause = this.#deps.timers.after(pauseMs, () => {
      this.#pause = undefined;
      if (this.#isUnsaved) this.#save();
    });
  }

  async #read(): Promise<void> {
    const text = await this.#deps.files?.read(FILE, FILE_BYTES_MAX);
    if (!text || this.pool !== undefined) return;
    const stored = JSON.parse(text) as {
      readonly tags?: Partial<PoolTags>;
      readonly proof?: unknown;
    };
    const view = parseGossipView(stored);
    if (!view.ok) throw new Error(view.error);
    const { list, access } = stored.tags ?? {};
    this.tags = isPoolTag(list) && isPoolTag(access) ? { list, access } : undefined;
    const proof = isKeysProof(stored.proof) ? stored.proof : undefined;
    this.pool = { keys: view.value.keys, proof, roster: Roster.of(view.value.members) };
    this.#deps.onChange(this.pool);
  }
}

const withServer = (roster: Roster, { server }: PoolAccess): Roster =>
  server === undefined
    ? roster.changed([], [SERVER_MEMBER])
    : roster.changed([{ name: SERVER_MEMBER, address: server, port: SERVER_GOSSIP_PORT }], []);
