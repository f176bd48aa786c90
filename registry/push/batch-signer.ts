// Signs all statements of one event loop iteration with one signature, over the root of their
// Merkle tree.
import type { SignedBatch } from "#agent/api/session/deltas.ts";
import type { SignedManifest } from "#agent/api/session/session.ts";
import type { Clock } from "#agent/base/clock.ts";
import { type MerkleTree, merkleTree } from "#agent/pki/merkle-tree.ts";

export interface ManifestSigner {
  sign(payload: string): Promise<SignedManifest>;
}

export interface SignedLeaf extends SignedManifest {
  readonly proof: readonly string[];
}

interface Batch {
  readonly leaves: string[];
  readonly signed: Promise<readonly [MerkleTree, SignedManifest]>;
}

export class BatchSigner {
  readonly #deps: { readonly signer: ManifestSigner; readonly clock: Clock };
  #open: Batch | undefined;

  constructor(deps: { readonly signer: ManifestSigner; readonly clock: Clock }) {
    this.#deps = deps;
  }

  /**
   * Resolves with the batch's signature and the leaf's Merkle proof. Rejects if the signer does.
   */
  async sign(leaf: string): Promise<SignedLeaf> {
    this.#open ??= this.#openBatch();
    const index = this.#open.leaves.push(leaf) - 1;
    const [tree, signed] = await this.#open.signed;
    return { ...signed, proof: tree.proofOf(index) };
  }

  #openBatch(): Batch {
    const leaves: string[] = [];
    const signed = Promise.resolve().then(async () => {
      this.#open = undefined;
      const tree = merkleTree(leaves);
      const batch: SignedBatch = {
        root: tree.root,
        issuedAtMs: Math.floor(this.#deps.clock.wallMs()),
      };
      return [tree, await this.#deps.signer.sign(JSON.stringify(batch))] as const;
    });
    return { leaves, signed };
  }
}
