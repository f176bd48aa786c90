// API routes that create, list and revoke join tokens, for one host or for a group.

import { type Context, Hono } from "hono";
import * as z from "zod";
import type {
  RevokeTokenResponse,
  TokenResponse,
  TokensResponse,
  TokenView,
} from "#agent/api/operator/operator-api.ts";
import { cidr, dnsLabel } from "#agent/api/schema/schema-parts.ts";
import { isUsable, revokeToken } from "#registry/auth/operator-access.ts";
import { makeJoinToken, TOKEN_TTL_DEFAULT_MS } from "#registry/ca/join-tokens.ts";
import { removeHostsWhere } from "#registry/changes/host-changes.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { type JsonInput, jsonBody, queryFlag, queryParams } from "#registry/http/validation.ts";
import { type HostRecord, TOKEN_ID_CHARS, type TokenRecord } from "#registry/store/store.ts";
import { hostLabels, removeAfterSeconds } from "./routes.ts";

/** The capacity of the gossip pool and the hub. */
const GROUP_HOSTS_MAX = 10_000;
const FROM_BLOCKS_MAX = 32;

export const tokenBody = z.strictObject({
  host: z.string().describe("With `group`: a name pattern such as `web-*`."),
  serviceAccounts: z.array(z.string()).describe("`NAMESPACE/ACCOUNT`"),
  ttlSeconds: z.int().default(TOKEN_TTL_DEFAULT_MS / 1000),
  address: z
    .string()
    .optional()
    .describe("The host's reachable address, if it differs from the one that the server sees."),
  labels: hostLabels.optional().describe("Labels of each host that joins with the token."),
  removeAfterSeconds: removeAfterSeconds
    .optional()
    .describe(
      "The server removes such a host after it has been disconnected for this long. Default: never.",
    ),
  group: z
    .strictObject({
      name: dnsLabel,
      hostsMax: z.int().min(1).max(GROUP_HOSTS_MAX),
      from: z.array(cidr).min(1).max(FROM_BLOCKS_MAX).optional(),
    })
    .optional()
    .describe("Present: the token can be used many times."),
});
export type TokenRequest = JsonInput<typeof tokenBody>;

export function tokenRoutes(deps: ServerCore) {
  const { store, clock } = deps;
  return new Hono<OperatorEnv>()
    .post("/v1/tokens", jsonBody(tokenBody), (c) => create(c, c.req.valid("json"), deps))
    .get("/v1/tokens", async (c) => {
      const [{ tokens }, { hosts }] = [await store.access(), await store.state()];
      const usable = tokens.filter((one) => isUsable(one, clock.wallMs()) && !one.rule);
      usable.sort((a, b) => a.createdAtMs - b.createdAtMs);
      return reply<TokensResponse>(c, { tokens: usable.map((one) => viewOf(one, hosts)) });
    })
    .delete("/v1/tokens/:id", queryParams(z.object({ removeHosts: queryFlag })), (c) =>
      revoke(c, c.req.param("id"), c.req.valid("query").removeHosts === "1", deps),
    );
}

async function create(c: Context<OperatorEnv>, body: z.output<typeof tokenBody>, deps: ServerCore) {
  const { store, mesh, issuer, clock, servers } = deps;
  const { host, serviceAccounts, address, labels, removeAfterSeconds: seconds, group } = body;
  const made = makeJoinToken(
    {
      host,
      serviceAccounts,
      ttlMs: body.ttlSeconds * 1000,
      addresses: address === undefined ? [] : [address],
      ...(labels === undefined ? {} : { labels }),
      ...(seconds === undefined ? {} : { removeAfterMs: seconds * 1000 }),
      ...(group === undefined ? {} : { group }),
    },
    {
      servers: servers(),
      caSha256: issuer.caSha256,
      user: c.get("operator"),
      nowMs: clock.wallMs(),
      existingAccounts: (await store.host(host))?.serviceAccounts ?? [],
    },
  );
  if (!made.ok)
    return refuse(c, 400, "invalid_grant", "this grant is invalid", { problems: made.error });
  await mesh.addToken(made.value.record, createdLine(made.value.record));
  return reply<TokenResponse>(c, { token: made.value.text });
}

function createdLine({ host, group, serviceAccounts, secretSha256 }: TokenRecord): string {
  const id = secretSha256.slice(0, TOKEN_ID_CHARS);
  const token =
    group === undefined
      ? `join token for host ${host}`
      : `token ${id} of group ${group.name} for hosts ${host}`;
  return `create ${token}${serviceAccounts.length === 0 ? "" : ` with ${serviceAccounts.join(", ")}`}`;
}

/** Revokes the token before removing its hosts, so that no host joins in between. */
export async function revoke(
  c: Context<OperatorEnv>,
  id: string,
  removesHosts: boolean,
  { store, mesh, clock }: ServerCore,
  { title, notFound: [message, hint] } = {
    title: `token ${id}`,
    notFound: [
      "no unused join token has this id",
      "`meshctl host token list` shows them; remove a host that already joined with `meshctl host remove`",
    ] as [message: string, hint: string],
  },
) {
  const user = c.get("operator");
  const revoked = await mesh.changeAccess(revokeToken(id, { user, atMs: clock.wallMs() }));
  const isMember = ({ group }: HostRecord): boolean => group?.tokenId === id;
  const names = (await store.state()).hosts.filter(isMember).map(({ name }) => name);
  if (!revoked.ok && !(removesHosts && names.length > 0))
    return refuse(c, 404, "not_found", message, { hint });
  if (!removesHosts) return reply<RevokeTokenResponse>(c, { remaining: names });
  const reasonOf = (host: HostRecord) => (isMember(host) ? `${title} is revoked` : undefined);
  const removed = await mesh.changeHosts(user, removeHostsWhere(reasonOf));
  if (removed.ok) return reply<RevokeTokenResponse>(c, { remaining: [], removed: names });
  return refuse(c, 409, removed.error.code, `${title} is revoked, but its hosts still remain`, {
    hint: "run the same command again",
    problems: removed.error.problems,
  });
}

export const sizeOfGroup = (name: string, hosts: readonly HostRecord[]): number =>
  hosts.filter(({ group }) => group?.name === name).length;

function viewOf(token: TokenRecord, hosts: readonly HostRecord[]): TokenView {
  const { host, serviceAccounts, createdBy, createdAtMs, expiresAtMs } = token;
  const { labels, removeAfterMs, group } = token;
  return {
    id: token.secretSha256.slice(0, TOKEN_ID_CHARS),
    host,
    serviceAccounts,
    createdBy,
    createdAtMs,
    expiresAtMs,
    ...(labels === undefined ? {} : { labels }),
    ...(removeAfterMs === undefined ? {} : { removeAfterMs }),
    ...(group === undefined ? {} : { group: { ...group, hosts: sizeOfGroup(group.name, hosts) } }),
  };
}
