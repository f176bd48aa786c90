// The parts of the server's core that this folder uses.
import type { Issuer } from "#registry/ca/issuer.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { HostQueryDeps } from "#registry/push/host-queries.ts";
import type { SourceDeps } from "#registry/sources/source.ts";
import type { MeshState } from "#registry/store/store.ts";

export interface ClusterDeps extends SourceDeps, HostQueryDeps {
  readonly issuer: Pick<Issuer, "trustDomain" | "trustBundle">;
  readonly cipher: SecretCipher;
  /** The names of the sources in the `--sources` file, which no cluster may have. */
  readonly fileSources: readonly string[];
  state(): Promise<MeshState>;
}
