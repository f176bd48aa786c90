// Routes for identities beyond the mesh: JWT-SVIDs for hosts, OpenID Connect Discovery 1.0, and the
// bundle endpoint of https://github.com/spiffe/spiffe/blob/main/standards/SPIFFE_Federation.md.
import { X509Certificate } from "node:crypto";
import { type Context, Hono } from "hono";
import * as z from "zod";
import type { MeshConfigSpec } from "#agent/api/ironmesh/mesh-config.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  AUDIENCES_RULE,
  areAudiences,
  JWT_SVID_ALGORITHM,
  type JwtKeysResponse,
  type JwtRotationRequest,
  type JwtSvidRequest,
  type JwtSvidResponse,
  REFRESH_SECONDS,
  SPIFFE_PATHS,
} from "#agent/api/security/svid.ts";
import { type Issuer, isGranted } from "#registry/ca/issuer.ts";
import { BODY_BYTES_MAX, bounded, readBody, refuse, tooSoon } from "#registry/http/errors.ts";
import { hostOf } from "#registry/http/host-of.ts";
import type { Limits } from "#registry/http/limits.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { type OperatorEnv, readOperatorsBody } from "#registry/http/require-operator.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { Store } from "#registry/store/store.ts";
import type { JwtAuthority } from "./jwt-authority.ts";

export interface SpiffeRoutesDeps {
  readonly store: Store;
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly limits: Limits;
  readonly jwtAuthority: JwtAuthority;
}

const CACHED = { "cache-control": `public, max-age=${REFRESH_SECONDS}` };

const svidBody: z.ZodType<JwtSvidRequest> = z.object({
  identity: z.string().max(2_048),
  audiences: z.array(z.string()).refine(areAudiences, AUDIENCES_RULE),
});
const rotationBody: z.ZodType<JwtRotationRequest> = z.strictObject({
  afterMs: z
    .number()
    .min(0)
    .max(720 * 3_600_000, "must be at most 720h"),
  isCompromised: z.boolean(),
});

/** The public routes, and those for hosts. */
export function spiffeRoutes(deps: SpiffeRoutesDeps) {
  const { store, issuer, jwtAuthority } = deps;
  return new Hono<{ Bindings: Bindings }>()
    .get(SPIFFE_PATHS.discovery, async (c) => {
      const url = await jwtIssuerIn(store);
      if (url !== undefined) return c.json(discoveryDocument(url), 200, CACHED);
      const hint = "set `jwtIssuer` in the MeshConfig";
      return refuse(c, 404, "no_jwt_issuer", "the mesh has no issuer URL", { hint });
    })
    .get(SPIFFE_PATHS.keys, async (c) =>
      c.json({ keys: await jwtAuthority.publicKeys("sig") }, 200, CACHED),
    )
    .get(SPIFFE_PATHS.bundle, async (c) => {
      const keys = [
        ...issuer.trustBundle.map(jwkOfRoot),
        ...(await jwtAuthority.publicKeys("jwt-svid")),
      ];
      return c.json({ keys, spiffe_refresh_hint: REFRESH_SECONDS }, 200, CACHED);
    })
    .post("/v1/spiffe/keys", async (c) => {
      const host = await hostOf(c.env.peer, issuer.trustDomain, store);
      if (!host.ok) return refuse(c, 401, "not_a_host", host.error);
      return c.json({ keys: await jwtAuthority.publicKeys("jwt-svid") } satisfies JwtKeysResponse);
    })
    .post("/v1/spiffe/jwt-svids", bounded(BODY_BYTES_MAX), (c) => issue(c, deps));
}

export const spiffeOperatorRoutes = ({ jwtAuthority }: SpiffeRoutesDeps) =>
  new Hono<OperatorEnv>().post("/v1/spiffe/rotate", bounded(BODY_BYTES_MAX), async (c) => {
    const body = await readOperatorsBody(c, rotationBody);
    return body.ok ? c.json(await jwtAuthority.rotate(c.get("operator"), body.value)) : body.error;
  });

async function issue(
  c: Context<{ Bindings: Bindings }>,
  { store, hub, issuer: { trustDomain }, limits, jwtAuthority }: SpiffeRoutesDeps,
): Promise<Response> {
  const { peer, remoteAddress } = c.env;
  const first = await hostOf(peer, trustDomain, store);
  if (!first.ok) return refuse(c, 401, "not_a_host", first.error);
  const body = await readBody(c, svidBody);
  if (!body.ok) return body.error;
  // A host could delay its body until its grant has ended.
  const host = await hostOf(peer, trustDomain, store);
  if (!host.ok) return refuse(c, 401, "not_a_host", host.error);
  const [{ name }, { identity }] = [host.value, body.value];
  if (hub.cloneDetector.isCopy({ host: name, remoteAddress }))
    return refuse(c, 403, "host_is_clone", "another machine is connected as this host");
  if (identity === hostIdentity(trustDomain, name) || !isGranted(identity, host.value, trustDomain))
    return refuse(c, 403, "identity_not_granted", "the host is not granted this identity");
  const waitMs = limits.jwtSvid(name, remoteAddress);
  if (waitMs > 0) return tooSoon(c, waitMs, `${name} requested too many JWT-SVIDs`);
  const token = await jwtAuthority.sign(body.value, await jwtIssuerIn(store));
  return c.json({
    token,
    keys: await jwtAuthority.publicKeys("jwt-svid"),
  } satisfies JwtSvidResponse);
}

async function jwtIssuerIn(store: Store): Promise<string | undefined> {
  const { resources } = await store.state();
  const config = resources.find(({ document }) => document.kind === "MeshConfig")?.document;
  return (config?.spec as MeshConfigSpec | undefined)?.jwtIssuer;
}

/** Has the same fields as the document of Kubernetes' service account issuer. */
const discoveryDocument = (issuer: string) => ({
  issuer,
  jwks_uri: issuer + SPIFFE_PATHS.keys,
  response_types_supported: ["id_token"],
  subject_types_supported: ["public"],
  id_token_signing_alg_values_supported: [JWT_SVID_ALGORITHM],
});

function jwkOfRoot(pem: string) {
  const { publicKey, raw } = new X509Certificate(pem);
  return {
    ...publicKey.export({ format: "jwk" }),
    use: "x509-svid",
    x5c: [raw.toString("base64")],
  };
}
