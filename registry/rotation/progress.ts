// Finds the hosts and servers that have not confirmed the latest change of the roots. A host's
// confirmation covers its disk, so it still counts after its session has ended.

import * as z from "zod";
import type { RotationStatus } from "#agent/api/operator/rotation.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { anchorOfCa } from "#registry/ca/ca-files.ts";
import { partnersIn } from "#registry/model/partners.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { RootsRecord } from "./roots-record.ts";

const names = z.array(z.string().max(128));
const schema = z.object({ sequence: z.int(), confirmed: names, connected: names });
const QUERY = { topic: "rotation", body: {}, schema, deadlineMs: 3_000, freshMs: 250 };

/** This server's part of the progress, which the other servers query. */
export function rotationShareOf({ sequence }: RootsRecord, hub: Hub): z.infer<typeof schema> {
  const confirmed = hub.statuses().filter(({ storage }) => storage?.trustSequence === sequence);
  return { sequence, confirmed: confirmed.map(({ host }) => host), connected: hub.connectedHosts };
}

export async function progressOf(
  record: RootsRecord,
  { hub, others }: { readonly hub: Hub; readonly others: OtherServers },
): Promise<RotationStatus> {
  const { shares, missing } = await others.query(QUERY);
  const all = [rotationShareOf(record, hub), ...shares.map(({ share }) => share)];
  const confirmed = new Set(
    all.flatMap((one) => (one.sequence === record.sequence ? one.confirmed : [])),
  );
  const connected = new Set(all.flatMap((one) => one.connected));
  const [hosts, skipped] = [hub.latest?.hosts ?? [], new Set(record.skipped)];
  const behind = shares.filter(({ share }) => share.sequence !== record.sequence);
  return {
    caSha256: sha256OfAnchor(record.rootPem) ?? "",
    nextSha256: record.next && sha256OfAnchor(anchorOfCa(record.next)),
    phase: record.phase,
    isPaused: record.isPaused === true,
    notBeforeMs: record.notBeforeMs,
    hostCount: hosts.length,
    lagging: hosts
      .filter(({ name }) => !confirmed.has(name))
      .map(({ name }) => ({
        name,
        isConnected: connected.has(name),
        isSkipped: skipped.has(name),
      })),
    laggingServers: [
      ...missing,
      ...behind.map(({ url }) => `The config server ${url} is in another phase.`),
      ...laggingPartners(record, hub),
    ],
  };
}

/** A partner that missed the new root would reject all calls, and could not fetch the bundle again. */
function laggingPartners({ phase, next, skipped }: RootsRecord, { latest }: Hub): string[] {
  if (phase !== "distribute" || next === undefined) return [];
  const root = sha256OfCertificate(next.root.certificatePem) ?? "";
  return partnersIn(latest?.resources ?? [])
    .filter(({ status }) => status.imported?.trustedRoots.includes(root) === false)
    .filter(({ name }) => !skipped?.includes(name))
    .map(
      ({ name }) =>
        `The partner ${name} has not confirmed the new root, which takes a minute. \`--skip ${name}\` ends the wait, but it must then connect again.`,
    );
}
