// Builds the delta that brings one agent to a config version. The base is the version that the
// agent last acknowledged, or else the chunks in its hello. A rejected version is never a base.

import type { ServerMessage } from "#agent/api/session/session.ts";
import { mapInSlices, type SharedSlices } from "#agent/io/slices.ts";
import { versionLeaf } from "#agent/pki/version-digest.ts";
import { type Edit, HostView } from "#registry/model/host-view.ts";
import { batches } from "#registry/model/unit-packs.ts";
import type { Position } from "#registry/store/store.ts";
import type { BatchSigner } from "./batch-signer.ts";

/** Limit on the packs in one message. A slow agent pins one message in the server's memory. */
const PACKS_CHARS_MAX = 65_536;
/** The pieces of a delta that take as long as one item of a slice. */
const PIECES_PER_ITEM = 256;

export interface FeedDeps {
  readonly batchSigner: BatchSigner;
  /** Shared by all sessions, which build and send a large version at the same time. */
  readonly slices: SharedSlices;
  /** See Receipts. */
  readonly receiptFor?: (position: Position, digest: string, host: string) => string | undefined;
}

export interface Transfer {
  /** Messages with new units, sent first. */
  readonly ahead: readonly ServerMessage[];
  /** The message that the agent acknowledges. */
  readonly last: ServerMessage;
}

export class VersionFeed {
  readonly #host: string;
  readonly #deps: FeedDeps;
  /** Before the first acknowledgement: the hello's chunks. */
  #base: HostView | readonly string[];
  #certificates: readonly string[] | undefined;

  constructor(hello: { host: string; chunks: readonly string[] }, deps: FeedDeps) {
    this.#host = hello.host;
    this.#deps = deps;
    this.#base = hello.chunks;
  }

  /** True if the agent has exactly these units. */
  has(view: HostView): boolean {
    const base = this.#base;
    return base instanceof HostView ? view.equals(base) : view.editFromChunks(base).isEmpty;
  }

  #editTo(view: HostView): Edit {
    const base = this.#base;
    return base instanceof HostView ? view.editFrom(base) : view.editFromChunks(base);
  }

  /** Makes this list the base for later deltas. */
  settle(view: HostView): void {
    this.#base = view;
  }

  /** Builds and signs the messages. Rejects if signing fails. */
  async transfer(position: Position, view: HostView): Promise<Transfer> {
    const { pieces, added } = await this.#deps.slices.run(
      () => this.#editTo(view),
      (edit) => edit.pieces.length / PIECES_PER_ITEM,
    );
    const { digest } = view;
    const receipt = this.#deps.receiptFor?.(position, digest, this.#host);
    const leaf = versionLeaf(this.#host, position, digest);
    const {
      proof,
      payload,
      signature,
      certificates: chain,
    } = await this.#deps.batchSigner.sign(leaf);
    const certificates = chain === this.#certificates ? undefined : chain;
    this.#certificates = chain;
    const all = (
      await mapInSlices(
        added,
        (run) => run.packs,
        (run) => run.units.length / 4,
      )
    ).flat();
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
        receipt,
      },
    };
  }
}
