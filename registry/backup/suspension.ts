// Suspends the credentials of a restored store, because any of them may have been revoked since.
// They move out of their tables into one secret, so no authentication code can overlook the suspension.

import type { Pipeline } from "#agent/api/operator/pipelines.ts";
import type { SuspendedCredential } from "#agent/api/operator/restore.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { ruleText } from "#registry/auth/operator-access.ts";
import { pipelinesIn, pipelineText, sealPipeline } from "#registry/auth/pipeline-store.ts";
import { isLoginSecret, PROVIDER, type Provider } from "#registry/auth/session-store.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { JWT_KEYS_SECRET } from "#registry/spiffe/jwt-authority.ts";
import { PENDING_RESTORE, SUSPENDED_ACCESS } from "#registry/store/rollback.ts";
import {
  type Access,
  type AccessRows,
  type OnNewEpoch,
  type OperatorRecord,
  TOKEN_ID_CHARS,
  type TokenRecord,
} from "#registry/store/store.ts";

type Suspended = SuspendedCredential & {
  readonly operator?: OperatorRecord;
  readonly token?: TokenRecord;
  readonly provider?: Provider;
  readonly pipeline?: Pipeline;
};

/** Also marks the restore as pending. Sessions and single-use join tokens end for good. */
export const suspendAccess =
  (cipher: SecretCipher): OnNewEpoch =>
  (access, { epoch, version }) => {
    const all = [...suspendedIn(access, cipher), ...credentialsIn(access, cipher)];
    const byName = new Map(all.map((one) => [one.name, one]));
    // A repeated restore is still compared with the first one's version.
    const restored = open(access, cipher, PENDING_RESTORE) ?? { epoch, version };
    return {
      ...withoutCredentials(access),
      putSecrets: [
        seal(cipher, PENDING_RESTORE, restored),
        seal(cipher, SUSPENDED_ACCESS, [...byName.values()]),
      ],
    };
  };

/**
 * After a compromise of the root. A token's holder may have sent it to the thief, so all tokens end
 * for good, also suspended ones. The OpenID login, pipelines and join rules are suspended, because
 * the thief may have bound a role.
 */
export function revokeAccess(access: Access, cipher: SecretCipher): AccessRows {
  const all = [...suspendedIn(access, cipher), ...credentialsIn(access, cipher)];
  const logins = all.filter(({ provider, pipeline, token }) => provider ?? pipeline ?? token?.rule);
  const login = [...new Map(logins.map((one) => [one.name, one])).values()];
  return { ...withoutCredentials(access), putSecrets: [seal(cipher, SUSPENDED_ACCESS, login)] };
}

const withoutCredentials = (access: Access): AccessRows => ({
  removeOperators: access.operators.map(({ name }) => name),
  removeTokens: access.tokens.map(({ secretSha256 }) => secretSha256),
  // The JWT-SVID key may have been replaced as compromised since the backup.
  removeSecrets: access.secrets
    .filter((one) => isLoginSecret(one) || one.name === JWT_KEYS_SECRET)
    .map(({ name }) => name),
});

export const suspendedIn = (access: Access, cipher: SecretCipher): readonly Suspended[] =>
  open(access, cipher, SUSPENDED_ACCESS) ?? [];

/** The change that makes these credentials valid again, or the reason against it. */
export function reinstate(
  names: readonly string[],
  access: Access,
  cipher: SecretCipher,
): Result<AccessRows, string> {
  if (names.length === 0) return ok({});
  const [suspended, current] = [suspendedIn(access, cipher), credentialsIn(access, cipher)];
  for (const name of names) {
    if (!suspended.some((one) => one.name === name)) return err(`${name} is not suspended`);
    if (current.some((one) => one.name === name)) return err(`${name} was issued anew`);
  }
  const chosen = suspended.filter(({ name }) => names.includes(name));
  const others = suspended.filter(({ name }) => !names.includes(name));
  return ok({
    putOperators: chosen.flatMap(({ operator }) => operator ?? []),
    putTokens: chosen.flatMap(({ token }) => token ?? []),
    putSecrets: [
      seal(cipher, SUSPENDED_ACCESS, others),
      ...chosen.flatMap(({ provider }) => (provider ? seal(cipher, PROVIDER, provider) : [])),
      ...chosen.flatMap(({ pipeline }) => (pipeline ? sealPipeline(cipher, pipeline) : [])),
    ],
  });
}

function credentialsIn(access: Access, cipher: SecretCipher): Suspended[] {
  const found: Suspended[] = access.operators.map((operator) => ({
    name: `operator/${operator.name}`,
    detail: `${operator.roles.join(", ")}; created ${new Date(operator.createdAtMs).toISOString()}`,
    operator,
  }));
  for (const token of access.tokens) {
    const name = `token/${token.secretSha256.slice(0, TOKEN_ID_CHARS)}`;
    const detail = `group ${token.group?.name}; created by ${token.createdBy}`;
    if (token.rule) found.push({ name: `rule/${token.rule.name}`, detail: ruleText(token), token });
    else if (token.group !== undefined) found.push({ name, detail, token });
  }
  for (const pipeline of pipelinesIn(cipher, access.secrets))
    found.push({ name: `pipeline/${pipeline.name}`, detail: pipelineText(pipeline), pipeline });
  const provider = open<Provider>(access, cipher, PROVIDER);
  if (provider === undefined) return found;
  const bindings = provider.bindings.map(({ subject, roles }) => `${subject}: ${roles.join(", ")}`);
  return [...found, { name: "oidc", detail: [provider.issuer, ...bindings].join("; "), provider }];
}

const seal = (cipher: SecretCipher, name: string, value: unknown) => ({
  name,
  sealed: cipher.seal(name, JSON.stringify(value)),
});

function open<T>({ secrets }: Access, cipher: SecretCipher, name: string): T | undefined {
  const text = cipher.open(name, secrets.find((one) => one.name === name)?.sealed ?? "");
  return text === undefined ? undefined : JSON.parse(text);
}
