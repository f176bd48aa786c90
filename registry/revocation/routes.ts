// API routes that list the revocations, and the hosts that enforce them.

import { Hono } from "hono";
import * as z from "zod";
import {
  type Confirmations,
  HOUR_MS,
  type RevocationsResponse,
} from "#agent/api/session/revocations.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { SESSIONS_MAX } from "#registry/push/hub.ts";
import { SESSIONS_FRESH_MS } from "#registry/push/mesh-sessions.ts";
import type { RevocationController } from "./revocation-controller.ts";

export interface RevocationRoutesDeps extends ServerCore {
  readonly revocations: RevocationController;
}

export const confirmationsQuery = z.strictObject({ epoch: z.int(), version: z.int() });
const hostNames = z.array(z.string().max(253)).max(SESSIONS_MAX);
const confirmationsShare = z.object({ confirmed: hostNames, lagging: hostNames });

export function revocationRoutes(deps: RevocationRoutesDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/revocations", async (c) => {
      const revocations = ((await deps.store.state()).revocations ?? [])
        .filter(({ expiresHour }) => expiresHour * HOUR_MS > deps.clock.wallMs())
        .sort((a, b) => a.atMs - b.atMs);
      return reply<RevocationsResponse>(c, { revocations });
    })
    .get("/v1/revocations/hosts", async (c) => reply(c, await confirmationsOf(deps)));
}

async function confirmationsOf({
  store,
  others,
  revocations,
}: RevocationRoutesDeps): Promise<Confirmations> {
  // Behind a load balancer, another server may just have stored the revocation.
  const { epoch, version } = await store.confirmedPosition();
  const body = { epoch, version };
  const { shares, missing } = await others.query({
    topic: "revocations",
    body,
    schema: confirmationsShare,
    freshMs: SESSIONS_FRESH_MS,
  });
  const all = [revocations.confirmationsAt(body), ...shares.map(({ share }) => share)];
  const confirmed = new Set(all.flatMap((one) => one.confirmed));
  const lagging = new Set(all.flatMap((one) => one.lagging)).difference(confirmed);
  const names = (await store.state()).hosts.map(({ name }) => name);
  return {
    confirmed: names.filter((name) => confirmed.has(name)),
    lagging: names.filter((name) => lagging.has(name)),
    disconnected: names.filter((name) => !confirmed.has(name) && !lagging.has(name)),
    missing,
  };
}
