// API routes for gateway certificates: upload, order by ACME, list (without keys) and delete. push/
// distributes them to hosts.

import { randomBytes } from "node:crypto";
import { type Context, Hono } from "hono";
import * as z from "zod";
import { isHttpProtocol } from "#agent/api/schema/port-protocol.ts";
import {
  CREDENTIAL_NAME,
  CREDENTIAL_PART_CHARS_MAX,
  CREDENTIALS_MAX,
  type CredentialResponse,
  type CredentialsResponse,
  LETS_ENCRYPT,
} from "#agent/api/session/credentials.ts";
import { err, ok } from "#agent/base/result.ts";
import { checkCredential } from "#registry/ca/check-credential.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { confirmQuery, isConfirmed, refuseUnconfirmed } from "#registry/http/broken-calls.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { type JsonInput, jsonBody } from "#registry/http/validation.ts";
import {
  challengeOf,
  gatewayHostsOf,
  listCredentials,
  orderOf,
  secretOf,
} from "#registry/model/gateway-secrets.ts";
import { normalizedGateways } from "#registry/model/gateways.ts";
import type { MeshState, SealedSecret } from "#registry/store/store.ts";
import { termsOf } from "./acme-order.ts";
import { findBrokenUses, type SecretChange } from "./broken-uses.ts";
import type { CertificateOrders } from "./certificate-orders.ts";
import type { SecretCodec, StoredCredential } from "./stored-secrets.ts";

export interface CredentialRoutesDeps extends ServerCore {
  readonly secrets: SecretCodec;
  readonly orders: Pick<CertificateOrders, "reconcile">;
}

const part = z.string().max(CREDENTIAL_PART_CHARS_MAX).optional();
const credentialBody = z.strictObject({
  certificate: part,
  key: part,
  authorities: part,
  clientSecret: part,
});
/** A DNS name that an ACME server can resolve. */
const host = z
  .string()
  .regex(/^(?=.{4,253}$)(?:[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]*[a-z0-9]$/, {
    error:
      "must be a host name such as shop.example.com: HTTP-01 cannot validate wildcards or addresses",
  });
const hosts = z.array(host).min(1).max(100);
const orderBody = z.strictObject({
  hosts: hosts
    .optional()
    .describe("Absent: the hosts of the Gateways that reference the credential."),
  directory: z
    .url({ protocol: /^https$/ })
    .max(2_048)
    .optional()
    .describe("URL of the ACME directory. Default: Let's Encrypt."),
  roots: part.describe("PEM root CAs for that URL, if it is not publicly trusted."),
  email: z.email().max(254).optional(),
  agreesToTerms: z.boolean(),
});
export type OrderRequest = JsonInput<typeof orderBody>;

export function credentialRoutes(deps: CredentialRoutesDeps) {
  const { store, secrets: secretCodec, clock } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/secrets", async (c) => {
      const credentials = secretCodec.views(await store.state(), clock.wallMs());
      return reply<CredentialsResponse>(c, { credentials });
    })
    .put("/v1/secrets/:name", confirmQuery, jsonBody(credentialBody), async (c) => {
      const name = c.req.param("name");
      if (!CREDENTIAL_NAME.test(name)) return refuse(c, 400, ...BAD_NAME);
      const by = { user: c.get("operator"), atMs: clock.wallMs() };
      const checked = checkCredential(c.req.valid("json"), by.atMs);
      if (!checked.ok) return refuse(c, 400, "invalid_credential", checked.error);
      const { warnings, ...checkedParts } = checked.value;
      const stored = secretCodec.read<StoredCredential>(
        (await store.state()).secrets,
        secretOf(name),
      );
      const { cookieSecret, isUnchanged } = chooseCookieSecret(checkedParts, stored);
      const sealed = secretCodec.seal(secretOf(name), { ...checkedParts, cookieSecret, ...by });
      const isNew = !isUnchanged && (await replace(c, { name, after: checkedParts }, sealed, deps));
      if (typeof isNew !== "boolean") return isNew;
      const credential = secretCodec
        .views(await store.state(), clock.wallMs())
        .find((one) => one.name === name);
      if (credential === undefined) return refuse(c, 409, ...DELETED);
      return reply<CredentialResponse>(c, {
        credential,
        isNew,
        warnings,
        ...(isUnchanged && { isUnchanged }),
      });
    })
    .post("/v1/secrets/:name/order", confirmQuery, jsonBody(orderBody), (c) =>
      order(c, c.req.valid("json"), deps),
    )
    .delete("/v1/secrets/:name", confirmQuery, async (c) => {
      const change = { name: c.req.param("name"), after: undefined };
      const outcome = await replace(c, change, undefined, deps);
      return typeof outcome === "boolean" ? reply(c, {}) : outcome;
    });
}

/** Sessions survive an upload of the same client secret. */
function chooseCookieSecret(
  { clientSecret, authorities }: Partial<StoredCredential>,
  stored: StoredCredential | undefined,
) {
  const isSameClient = clientSecret !== undefined && clientSecret === stored?.clientSecret;
  const cookieSecret = isSameClient
    ? stored.cookieSecret
    : clientSecret && randomBytes(32).toString("hex");
  const isUnchanged = isSameClient && authorities === stored.authorities;
  return { cookieSecret, isUnchanged };
}

const BAD_NAME = ["invalid_name", "the name may contain only a-z, 0-9, `-` and `.`"] as const;
const TOO_MANY = [
  "too_many",
  `there are ${CREDENTIALS_MAX} secrets already: \`meshctl resource secret list\` shows those that no host needs`,
] as const;
const DELETED = ["conflict", "another operator deleted it meanwhile"] as const;

/** The names of all stored secrets that belong to a credential. */
const allOf = (name: string, secrets: readonly SealedSecret[]): string[] =>
  secrets
    .map((one) => one.name)
    .filter(
      (one) =>
        one === secretOf(name) || one === orderOf(name) || one.startsWith(challengeOf(name, "")),
    );

/**
 * Replaces a credential with an uploaded certificate or an ACME order, or without `secret` deletes it.
 * Returns whether it is new, or the rejection. The transaction itself checks for broken handshakes and
 * logins, so it sees the changes of other servers.
 */
async function replace(
  c: Context<OperatorEnv>,
  change: Omit<SecretChange, "stored">,
  secret: SealedSecret | undefined,
  { store, mesh, secrets: secretCodec, clock }: CredentialRoutesDeps,
) {
  const { name } = change;
  const by = { user: c.get("operator"), atMs: clock.wallMs() };
  const { resources } = await store.state();
  let [isNew, effects] = [false, [] as string[]];
  const done = await mesh.changeAccess<"not_found" | "too_many" | "unconfirmed">(({ secrets }) => {
    const stored = (one: string) => secretCodec.read<StoredCredential>(secrets, secretOf(one));
    effects = isConfirmed(c) ? [] : findBrokenUses({ ...change, stored }, resources, by.atMs);
    if (effects.length > 0) return err("unconfirmed");
    const before = allOf(name, secrets);
    isNew = before.length === 0;
    if (secret === undefined)
      return isNew
        ? err("not_found")
        : ok({ removeSecrets: before, actions: [`delete secret ${name}`], ...by });
    if (isNew && new Set(listCredentials(secrets)).size >= CREDENTIALS_MAX) return err("too_many");
    // An existing certificate stays in use until the ordered one arrives.
    const removeSecrets = before.filter((one) => one !== secretOf(name));
    const actions = [`${isNew ? "create" : "replace"} secret ${name}`];
    return ok({ removeSecrets, putSecrets: [secret], actions, ...by });
  });
  if (done.ok) return isNew;
  if (done.error === "unconfirmed") return refuseUnconfirmed(c, effects);
  if (done.error === "too_many") return refuse(c, 409, ...TOO_MANY);
  return refuse(c, 404, "not_found", `there is no secret ${JSON.stringify(name)}`, {
    hint: "`meshctl resource secret list` shows them",
  });
}

async function order(
  c: Context<OperatorEnv>,
  body: z.output<typeof orderBody>,
  deps: CredentialRoutesDeps,
) {
  const { store, secrets: secretCodec, orders, clock } = deps;
  const name = c.req.param("name") ?? "";
  if (!CREDENTIAL_NAME.test(name)) return refuse(c, 400, ...BAD_NAME);
  const { directory = LETS_ENCRYPT, roots, agreesToTerms, ...wanted } = body;
  const server = { directory, roots };
  const state = await store.state();
  const named = wanted.hosts ?? gatewayHostsOf(name, state.resources);
  const flaw = named.length === 0 ? NO_HOSTS : flawOf(named);
  if (flaw !== undefined)
    return refuse(c, 400, "invalid_hosts", flaw, { hint: "list them with --host" });
  if (!agreesToTerms) {
    const terms = await termsOf(server).catch((cause: unknown) => `${directory}: ${String(cause)}`);
    return refuse(c, 409, "terms_not_agreed", `the ACME server has terms of service: ${terms}`, {
      hint: "read them, then accept them with --agree-to-terms",
    });
  }
  const { authorities } = secretCodec.read<StoredCredential>(state.secrets, secretOf(name)) ?? {};
  const after = { ...(authorities && { authorities }), orderedNames: named };
  const by = { user: c.get("operator"), atMs: clock.wallMs() };
  const sealed = secretCodec.seal(orderOf(name), {
    ...wanted,
    server,
    authorities,
    isFirst: true,
    ...by,
  });
  const isNew = await replace(c, { name, after }, sealed, deps);
  if (typeof isNew !== "boolean") return isNew;
  void orders.reconcile();
  const credential = secretCodec
    .views(await store.state(), clock.wallMs())
    .find((one) => one.name === name);
  if (credential === undefined) return refuse(c, 409, ...DELETED);
  const warnings = servesPort80(state.resources) ? [] : [NO_PORT];
  return reply<CredentialResponse>(c, { credential, isNew, warnings });
}

const NO_HOSTS = "no Gateway names this credential yet, so its hosts are not known";
const NO_PORT =
  "no Gateway serves port 80 with protocol HTTP, which the ACME challenge needs: add such a server (`httpsRedirect: true` is enough)";

function flawOf(named: readonly string[]): string | undefined {
  const checked = hosts.safeParse(named);
  if (checked.success) return undefined;
  const [{ path, message } = { path: [], message: "" }] = checked.error.issues;
  return `${named[Number(path[0])] ?? "the list"} ${message}`;
}

const servesPort80 = (resources: MeshState["resources"]): boolean =>
  normalizedGateways(resources)
    .flatMap(({ servers }) => servers)
    .some(({ port }) => port.number === 80 && isHttpProtocol(port.protocol));
