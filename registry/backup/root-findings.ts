// Finds the effects of a restore on a root rotation. Pure.
import type { RestoreFinding } from "#agent/api/operator/restore.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { anchorOfCa } from "#registry/ca/ca-files.ts";
import type { RootsRecord } from "#registry/rotation/roots-record.ts";
import type { Evidence } from "./evidence.ts";

export function rootFindings(evidence: Evidence, { next }: RootsRecord): RestoreFinding[] {
  const findings = [...evidence.underUnknownRoot].map((name) => ({
    subject: `host ${name}`,
    found: "has a certificate of a root that the backup lacks: restore a newer backup",
    effect: "its traffic fails until it joins again",
  }));
  if (next !== undefined)
    findings.push({
      subject: "root rotation",
      found: `the backup has a second root, ${sha256OfAnchor(anchorOfCa(next))}`,
      effect: "hosts trust it and the rotation continues, even if it was aborted since",
    });
  return findings;
}
