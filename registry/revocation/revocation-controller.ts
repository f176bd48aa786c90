// Signs the stored revocations for the hub, stores those that hosts hand back, and rotates the gossip
// key after a removal (ADR 124). Every server runs it, and all writes are compare-and-set.
import { createHmac } from "node:crypto";
import { keysStatement } from "#agent/api/session/gossip.ts";
import {
  HOUR_MS,
  LINES_PER_MESSAGE_MAX,
  type Revocation,
  revocationKey,
  statementOf,
} from "#agent/api/session/revocations.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { RevocationList } from "#agent/pki/revocation-list.ts";
import {
  createStatementKey,
  openStatementKey,
  type StatementSigner,
} from "#agent/pki/signed-statement.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { type GossipKeys, type KeyCauses, nextGossipKeys } from "#registry/keys/gossip-keys.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { Hub } from "#registry/push/hub.ts";
import { isBefore } from "#registry/store/rollback.ts";
import type { MeshState, Position } from "#registry/store/store.ts";
import { restoreRevocations } from "./revocation-changes.ts";

/** Removing this secret replaces the key, all signatures and the gossip key. */
export const REVOCATION_KEY_SECRET = "revocation/signing-key";
const GOSSIP_SECRET = "gossip/keys";
const USER = "server/revocation";
const CHECK_MS = 1_000;
/** The clients of an undone adoption step return to plaintext first, and finish their requests. */
const UNDO_DRAIN_MS = 30_000;

interface RevocationDeps extends RuntimeDeps {
  readonly mesh: Pick<Mesh, "change" | "changeAccess">;
  readonly hub: Hub;
  readonly cipher: SecretCipher;
  /** MeshKeys.gossip. */
  readonly gossipSecret: Uint8Array;
}

export class RevocationController {
  readonly #deps: RevocationDeps;
  #state: MeshState;
  #signer: StatementSigner | undefined;
  #gossip: GossipKeys | undefined;
  /** When this server first saw that generation; monotonic. */
  #gossipSinceMs = 0;
  /** The stored entries that are in the hub's list, by revocationKey(). */
  readonly #signed = new Set<string>();
  /** The rows that need no further pass, and a digest of their hosts. */
  #listed: MeshState["revocations"];
  #removals = { urgent: "", routine: "" };
  readonly #task: PeriodicTask;

  constructor(state: MeshState, deps: RevocationDeps) {
    this.#deps = deps;
    this.#state = { ...state, secrets: [] };
    this.update(state);
    this.#task = new PeriodicTask(
      {
        everyMs: CHECK_MS,
        warning: { message: "cannot store revocations or gossip keys; will retry" },
      },
      deps,
      () => this.#reconcile(),
    );
  }

  /** Resolves after the first attempt to create the keys. */
  start(): Promise<void> {
    return this.reconcile();
  }

  stop(): Promise<void> {
    return this.#task.close();
  }

  /** Call it with each state that the hub has published, so that removed hosts get no new key. */
  update(state: MeshState): void {
    const { hub, clock } = this.#deps;
    const hasNewKeys = [REVOCATION_KEY_SECRET, GOSSIP_SECRET].some(
      (name) => sealedIn(state, name) !== sealedIn(this.#state, name),
    );
    this.#state = state;
    if (hasNewKeys) this.#signer = this.#open(REVOCATION_KEY_SECRET, openStatementKey);
    this.#updateList();
    if (!hasNewKeys) return;
    this.#gossip = this.#open<GossipKeys>(GOSSIP_SECRET, JSON.parse);
    this.#gossipSinceMs = clock.nowMs();
    if (this.#gossip === undefined || this.#signer === undefined) return;
    const { keys, epoch, generation } = this.#gossip;
    const signature = this.#signer.sign(keysStatement(keys, this.#gossip));
    hub.gossip.setKeys(keys, { epoch, generation, signer: this.#signer.publicKey, signature });
  }

  /** Splits the hosts with a session here by whether they enforce the entries of that version. */
  confirmationsAt(position: Position): { confirmed: string[]; lagging: string[] } {
    const { activeSessions, revocations } = this.#deps.hub;
    const isCurrent = this.#signer !== undefined && !isBefore(this.#state, position);
    const [confirmed, lagging]: [string[], string[]] = [[], []];
    for (const session of activeSessions) {
      const has = isCurrent && session.revocations?.hasConfirmed(revocations.list.sequence);
      (has ? confirmed : lagging).push(session.host);
    }
    return { confirmed, lagging };
  }

  /** Makes the writes that are due. Never rejects: the next run repeats a failed write. */
  reconcile(): Promise<void> {
    return this.#task.request();
  }

  async #reconcile(): Promise<void> {
    if (this.#signer === undefined)
      await this.#replace(REVOCATION_KEY_SECRET, createStatementKey());
    this.#updateList();
    await this.#storeReturned();
    const ageMs = this.#deps.clock.nowMs() - this.#gossipSinceMs;
    const next = nextGossipKeys(this.#gossip, this.#causes, ageMs);
    if (next !== undefined) await this.#replace(GOSSIP_SECRET, JSON.stringify(next));
  }

  get #causes(): KeyCauses {
    const day = Math.floor(this.#deps.clock.wallMs() / HOUR_MS / 24);
    const { urgent, routine } = this.#removals;
    return { epoch: this.#state.epoch, urgent, routine: `${routine} ${day}` };
  }

  #updateList(): void {
    const { hub, clock, gossipSecret } = this.#deps;
    const [signer, rows = [], wallMs] = [this.#signer, this.#state.revocations, clock.wallMs()];
    if (signer === undefined) return;
    const isNew = hub.revocations.list.signer !== signer.publicKey;
    if (isNew) hub.revocations.list = new RevocationList(signer.publicKey);
    const { list } = hub.revocations;
    const [{ sequence, expiredHour }, hour] = [list, Math.floor(wallMs / HOUR_MS)];
    if (rows === this.#listed && hour === expiredHour) return;
    if (isNew || hour < expiredHour || this.#signed.size > 2 * rows.length) this.#signed.clear();
    list.expire(hour);
    const unsigned = rows.filter((one) => !this.#signed.has(revocationKey(one)));
    const due = unsigned.filter(
      ({ reason, atMs }) => reason !== "undone" || Math.abs(wallMs - atMs) >= UNDO_DRAIN_MS,
    );
    for (const one of due) {
      list.add(`${signer.sign(statementOf(one))} ${statementOf(one)}`);
      this.#signed.add(revocationKey(one));
    }
    this.#listed = due.length === unsigned.length ? rows : undefined;
    const digestOf = (reason: Revocation["reason"]): string =>
      createHmac("sha256", gossipSecret)
        .update(
          `${signer.publicKey} ${rows.flatMap((one) => (one.reason === reason ? one.id : []))}`,
        )
        .digest("base64");
    this.#removals = { urgent: digestOf("removed"), routine: digestOf("left") };
    if (isNew || list.sequence > sequence) hub.revocations.push();
  }

  async #storeReturned(): Promise<void> {
    const { mesh, hub } = this.#deps;
    const { returned } = hub.revocations;
    while (returned.length > 0) {
      const batch = returned.slice(0, LINES_PER_MESSAGE_MAX);
      const stored = await mesh.change({ user: USER, isDryRun: false }, (state) => ({
        put: [],
        remove: [],
        ...restoreRevocations(state, batch),
      }));
      if (!stored.ok) throw new Error(stored.error.problems[0]?.reason ?? stored.error.code);
      returned.splice(0, batch.length);
    }
  }

  #open<T>(name: string, parse: (text: string) => T): T | undefined {
    const text = this.#deps.cipher.open(name, sealedIn(this.#state, name) ?? "");
    return text === undefined ? undefined : parse(text);
  }

  /** Changes nothing if another server has written the secret first. */
  async #replace(name: string, text: string): Promise<void> {
    const { mesh, cipher, clock } = this.#deps;
    const before = sealedIn(this.#state, name);
    if (before !== undefined && cipher.open(name, before) === undefined)
      throw new Error(
        `${name} cannot be decrypted: restore ca/ and the store from the same backup`,
      );
    const putSecrets = [{ name, sealed: cipher.seal(name, text) }];
    await mesh.changeAccess((access) =>
      sealedIn(access, name) === before
        ? ok({ actions: [], putSecrets, user: USER, atMs: clock.wallMs() })
        : err("changed"),
    );
  }
}

const sealedIn = ({ secrets }: Pick<MeshState, "secrets">, name: string): string | undefined =>
  secrets.find((one) => one.name === name)?.sealed;
