// The routes for backups and restores. They come before all others, because they also deny hosts'
// requests while a restore is pending: the backup may have a host or a grant that was removed since.

import { type Context, Hono } from "hono";
import * as z from "zod";
import { BACKUP_PATH, RESTORE_PATH, RESTORE_PENDING } from "#agent/api/operator/restore.ts";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { RECEIPT_CHARS_MAX, UNITS_MAX } from "#agent/api/session/deltas.ts";
import { EVIDENCE_PATH, type EvidenceResponse } from "#agent/api/session/restore.ts";
import { LINES_PER_MESSAGE_MAX } from "#agent/api/session/revocations.ts";
import { ROOTS_PATH } from "#agent/api/session/trust.ts";
import { endsAtRoot } from "#agent/pki/trust-bundle.ts";
import { areEqualHashes, hashOfSecret } from "#registry/ca/secrets.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings, Peer } from "#registry/http/peer.ts";
import { reply } from "#registry/http/reply.ts";
import { bearerOf, LOCAL_OPERATOR } from "#registry/http/require-operator.ts";
import { bounded, jsonBody, readBody } from "#registry/http/validation.ts";
import type { Evidence } from "./evidence.ts";
import { RestoreReviewer, type ReviewDeps } from "./restore-review.ts";

/** Holds UNITS_MAX hashes, or the largest unit with JSON's escapes. */
const EVIDENCE_BYTES_MAX = 8_388_608;
/** Hosts call these without a certificate. The backup's roots could remove one that is in use. */
const HOST_PATHS = ["/v1/join", ROOTS_PATH];

const evidenceBody = z.strictObject({
  receipt: z.string().max(RECEIPT_CHARS_MAX).optional(),
  units: z.array(z.string().length(64)).max(UNITS_MAX).optional(),
  revocations: z.array(z.string()).max(LINES_PER_MESSAGE_MAX).optional(),
  bodies: z.array(z.string()).max(UNITS_MAX).optional(),
});
const confirmBody = z.strictObject({ id: z.string().optional(), reinstate: z.array(z.string()) });

export type BackupDeps = ServerCore & ReviewDeps;

type Env = { Bindings: Bindings };

export function backupRoutes(deps: BackupDeps) {
  const reviewer = new RestoreReviewer(deps);
  return new Hono<Env>()
    .use("/v1/server/*", async (c, next) =>
      isLocal(c, deps)
        ? next()
        : refuse(c, 403, "forbidden", "this needs access to the server's state directory"),
    )
    .post(BACKUP_PATH, async (c) => c.body(await takeBackup(deps)))
    .get(RESTORE_PATH, async (c) => reply(c, await reviewer.review()))
    .post(RESTORE_PATH, jsonBody(confirmBody), async (c) => {
      const confirmed = await reviewer.confirm(c.req.valid("json"));
      if (confirmed.ok) return reply(c, await reviewer.review());
      return refuse(c, 409, "conflict", confirmed.error, { hint: "run `meshctl server review`" });
    })
    .post(
      EVIDENCE_PATH,
      async (c, next) =>
        deps.hub.isRestorePending ? next() : refuse(c, 409, "conflict", "no restore is pending"),
      bounded(EVIDENCE_BYTES_MAX),
      async (c) => addEvidence(c, await reviewer.evidence(), deps),
    )
    .use("/v1/*", async (c, next) => {
      const { peer } = c.env;
      const server = serverIdentity(deps.issuer.trustDomain);
      const isHost = peer.is === "verified" ? peer.identity !== server : peer.is !== "none";
      const isDenied = (isHost || HOST_PATHS.includes(c.req.path)) && (await reviewer.evidence());
      return isDenied ? refuse(c, 503, "restore_pending", RESTORE_PENDING) : next();
    });
}

/** A backup has the CA's keys, so only a reader of those keys gets one. */
function isLocal(c: Context<Env>, { localSha256, hostAddresses }: BackupDeps): boolean {
  const { remoteAddress } = c.env;
  const isHere = remoteAddress === undefined || hostAddresses().includes(remoteAddress);
  return isHere && areEqualHashes(localSha256(), hashOfSecret(bearerOf(c) ?? ""));
}

async function takeBackup({ config, store, issuer, clock }: BackupDeps) {
  const { writeArchive } = await import("./archive.ts");
  const createdAtMs = clock.wallMs();
  const time = new Date(createdAtMs).toISOString();
  await store.appendAudit({
    log: "access",
    drafts: [{ time, event: "access", user: LOCAL_OPERATOR, action: "take a backup" }],
  });
  const summary = { createdAtMs, caSha256: issuer.caSha256, options: config.optionLines ?? [] };
  return writeArchive(config.stateDir, store, summary);
}

function hasUnknownRoot(peer: Peer, { issuer, roots }: BackupDeps): boolean {
  const chain = "chain" in peer ? peer.chain : undefined;
  const known = [...issuer.trustBundle, ...roots.formerRoots];
  return chain !== undefined && !known.some((root) => endsAtRoot(chain, root));
}

async function addEvidence(c: Context<Env>, evidence: Evidence | undefined, deps: BackupDeps) {
  const { peer } = c.env;
  if (peer.is === "none")
    return refuse(c, 401, "not_a_host", "this needs the host's client certificate");
  const body = await readBody(c, evidenceBody);
  if (!body.ok) return body.error;
  const receipt = deps.receipts.open(body.value.receipt ?? "");
  const prefix = hostIdentity(deps.issuer.trustDomain, "");
  const isHost = peer.is === "verified" && peer.identity.startsWith(prefix);
  const host = isHost ? peer.identity.slice(prefix.length) : receipt?.host.name;
  if (host === undefined)
    return refuse(c, 401, "not_a_host", "this needs a valid receipt or host certificate");
  const { revocations } = deps.hub;
  if (body.value.revocations !== undefined) {
    revocations.handBack(host, body.value.revocations);
    return reply<EvidenceResponse>(c, { wanted: [], summary: revocations.list.summary });
  }
  if (receipt && hasUnknownRoot(peer, deps)) evidence?.underUnknownRoot.add(host);
  if (receipt && evidence) return reply(c, evidence.add(receipt, body.value));
  evidence?.unproven.set(host, body.value.receipt === undefined ? "no_receipt" : "invalid_receipt");
  return reply<EvidenceResponse>(c, { wanted: [] });
}
