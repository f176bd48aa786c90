// Checks that the servers on one Consul have the same root. Hosts that joined through a server with
// another root could not connect to the rest of the mesh.
import type { Clock } from "../../agent/base/clock.ts";
import { err, ok } from "../../agent/base/result.ts";
import type { SecretCipher } from "../keys/secret-cipher.ts";
import type { Store } from "../store/store.ts";

const NAME = "ca/root-sha256";

interface SharedRootDeps {
  readonly store: Pick<Store, "secret" | "changeAccess">;
  readonly cipher: SecretCipher;
  readonly clock: Clock;
}

/** The first server stores the hex hash of its root. Throws if the store has another one. */
export async function requireSharedRoot(
  caSha256: string,
  { store, cipher, clock }: SharedRootDeps,
): Promise<void> {
  if ((await store.secret(NAME)) === undefined) {
    const putSecrets = [{ name: NAME, sealed: cipher.seal(NAME, caSha256) }];
    const rest = { putOperators: [], removeOperators: [], removeTokens: [], actions: [] };
    await store.changeAccess(({ secrets }) =>
      secrets.some(({ name }) => name === NAME)
        ? err("exists")
        : ok({ ...rest, putSecrets, user: "server/ca", atMs: clock.wallMs() }),
    );
  }
  const stored = cipher.open(NAME, (await store.secret(NAME))?.sealed ?? "");
  if (stored !== caSha256)
    throw new Error(
      `this server's root has the SHA-256 ${caSha256}, but the mesh in Consul uses ${stored}: copy STATE_DIR/ca from a server of that mesh`,
    );
}
