// API routes of `meshctl port-forward`. They grant no access: the destination's agent decides.
import { createPublicKey } from "node:crypto";
import { Hono } from "hono";
import * as z from "zod";
import type { ForwardedService, UserCertificate } from "#agent/api/operator/port-forward.ts";
import { GROUP_PREFIX, USER_IDENTITY, USER_PREFIX } from "#agent/api/security/user-principals.ts";
import { USER_URI_CHARS_MAX, writeUserUri } from "#agent/io/user-certificate.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { noVersion, refuse, tooSoon } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import { bearerOf, credentialOf, type OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody, queryNumber, queryParams } from "#registry/http/validation.ts";
import { findForwardedService } from "./forwarded-service.ts";
import type { UserCertificates } from "./user-certificates.ts";

const coordinate = z.string().regex(/^[\w-]{43}$/);
const certificateBody = z.strictObject({
  publicKey: z
    .strictObject({ x: coordinate, y: coordinate })
    .describe("A point of P-256, as in a JSON Web Key."),
});
const serviceQuery = z.strictObject({
  service: z.string().min(1).max(320),
  namespace: z.string().min(1).max(63),
  port: queryNumber.min(1).max(65_535),
  endpoint: z.string().min(1).max(600).optional().describe("`HOST[/WORKLOAD[:PORT]]`"),
});

export function portForwardRoutes(deps: ServerCore & { userCertificates: UserCertificates }) {
  const { limits, hub, issuer, userCertificates, userSessions } = deps;
  return new Hono<OperatorEnv>()
    .post("/v1/port-forward/certificates", jsonBody(certificateBody), async (c) => {
      const { operator, subjects = [], expiresAtMs = 0 } = c.get("self");
      const waitMs = limits.write(operator);
      if (waitMs > 0) return tooSoon(c, waitMs, "too many certificates for this operator");
      const publicKey = parsePublicKey(c.req.valid("json").publicKey);
      if (publicKey === undefined) return refuse(c, 400, "invalid_key", "the key is not on P-256");
      const groups = subjects.filter((subject) => subject.startsWith(GROUP_PREFIX));
      const user = { identity: USER_PREFIX + operator, groups };
      // Without some of its groups, a user could escape a DENY policy.
      const session = await userSessions.find(bearerOf(c) ?? "", false);
      if (session.ok && session.value.isPartial === true)
        return refuse(c, 403, "partial_login", "your login may lack groups or your address", {
          hint: "log in again, and grant all scopes. Or an admin makes the provider send fewer or shorter groups, or sets only scopes for which you have claims",
        });
      if (!USER_IDENTITY.test(user.identity) || writeUserUri(user).length > USER_URI_CHARS_MAX)
        return refuse(
          c,
          400,
          "invalid_user",
          "your name and groups do not fit into a certificate",
          {
            hint: "an admin makes the provider send fewer groups, or creates an operator for you",
          },
        );
      const credential = { sha256: credentialOf(c).sha256, expiresAtMs };
      const from = c.env.remoteAddress ?? "an unknown address";
      const issued = await userCertificates.issue({
        ...user,
        operator,
        credential,
        publicKey,
        from,
      });
      return issued.ok
        ? reply<UserCertificate>(c, issued.value)
        : refuse(c, 401, "unauthorized", "your token or session has ended");
    })
    .get("/v1/port-forward/endpoints", queryParams(serviceQuery), (c) => {
      const waitMs = limits.poll(c.get("operator"));
      if (waitMs > 0) return tooSoon(c, waitMs, "too many queries by this operator");
      if (hub.latest === undefined) return noVersion(c);
      const found = findForwardedService(hub.latest.inEffect, c.req.valid("query"));
      if (found.ok)
        return reply<ForwardedService>(c, { ...found.value, trustBundle: issuer.trustBundle });
      const { code, message, hint } = found.error;
      return refuse(c, 404, code, message, { hint });
    });
}

function parsePublicKey(point: { x: string; y: string }): Uint8Array | undefined {
  try {
    const key = createPublicKey({ key: { kty: "EC", crv: "P-256", ...point }, format: "jwk" });
    return key.export({ type: "spki", format: "der" });
  } catch {
    return undefined; // the runtime throws for a point that is not on the curve
  }
}
