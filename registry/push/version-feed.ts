// Builds the messages that bring one agent to a config version: a delta, or units and a flat
// manifest for an older agent. The base is the version that the agent last acknowledged, or else
// the list in its hello. A rejected version is never a base.
import { SPEAKS_CHUNKS, SPEAKS_DELTAS } from "../../agent/api/session/deltas.ts";
import type { ServerMessage } from "../../agent/api/session/session.ts";
import type { Clock } from "../../agent/base/clock.ts";
import { chunksOf, versionLeaf } from "../../agent/pki/version-digest.ts";
import { type Edit, HostView } from "../model/host-view.ts";
import { batches, unitBatches } from "../model/unit-packs.ts";
import type { Position } from "../store/store.ts";
import type { BatchSigner, ManifestSigner } from "./batch-signer.ts";

/** Limit on the packs in one message. A slow agent pins one message in the server's memory. */
const PACKS_CHARS_MAX = 65_536;

export interface FeedDeps {
  readonly signer: ManifestSigner;
  readonly batchSigner: BatchSigner;
  readonly clock: Clock;
}

export interface Transfer {
  /** Messages with new units, sent first. */
  readonly ahead: readonly ServerMessage[];
  /** The message that the agent acknowledges. */
  readonly last: ServerMessage;
}

export class VersionFeed {
  /** The agent does not support deltas, so each version costs the whole list of hashes. */
  readonly isFlat: boolean;
  readonly #host: string;
  readonly #deps: FeedDeps;
  /** Before the first acknowledgement: the hello's hashes if `isFlat`, or else its chunks. */
  #base: HostView | readonly string[];
  #certificates: readonly string[] | undefined;

  constructor(
    hello: { host: string; units: readonly string[]; speaks?: readonly string[] },
    deps: FeedDeps,
  ) {
    const { host, units, speaks = [] } = hello;
    this.#host = host;
    this.#deps = deps;
    this.isFlat = !speaks.includes(SPEAKS_DELTAS);
    this.#base = this.isFlat || speaks.includes(SPEAKS_CHUNKS) ? units : chunksOf(units);
  }

  editTo(view: HostView): Edit {
    const base = this.#base;
    if (base instanceof HostView) return view.editFrom(base);
    return this.isFlat ? view.editFromHashes(base) : view.editFromChunks(base);
  }

  /** Makes this list the base for later deltas. */
  settle(view: HostView): void {
    this.#base = view;
  }

  /**
   * Builds and signs the messages. `edit` is the result of editTo(view). Rejects if signing fails.
   */
  transfer(position: Position, view: HostView, edit: Edit): Promise<Transfer> {
    return this.isFlat ? this.#flat(position, view, edit) : this.#delta(position, view, edit);
  }

  async #delta(position: Position, view: HostView, { pieces, added }: Edit): Promise<Transfer> {
    const { digest } = view;
    const leaf = versionLeaf(this.#host, position, digest);
    const {
      proof,
      payload,
      signature,
      certificates: chain,
    } = await this.#deps.batchSigner.sign(leaf);
    const certificates = chain === this.#certificates ? undefined : chain;
    this.#certificates = chain;
    const all = added.flatMap((run) => run.packs);
    const groups = batches(all, (pack) => pack.length, PACKS_CHARS_MAX);
    const packs = groups.pop() ?? [];
    const { epoch, version } = position;
    return {
      ahead: groups.map((some) => ({ type: "packs", packs: some })),
      last: {
        type: "delta",
        epoch,
        version,
        digest,
        pieces,
        packs,
        proof,
        payload,
        signature,
        certificates,
      },
    };
  }

  async #flat({ epoch, version }: Position, view: HostView, { added }: Edit): Promise<Transfer> {
    const head = JSON.stringify({ epoch, version, host: this.#host }).slice(0, -1);
    const payload = `${head},"units":${view.quoted},"issuedAtMs":${Math.floor(this.#deps.clock.wallMs())}}`;
    const units = added.flatMap((run) => run.units);
    return {
      ahead: unitBatches(units).map((some) => ({ type: "units", units: some })),
      last: { type: "manifest", manifest: await this.#deps.signer.sign(payload) },
    };
  }
}
