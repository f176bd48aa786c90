// Reads the X.509 roots of a SPIFFE bundle, which is untrusted input.
// https://github.com/spiffe/spiffe/blob/main/standards/SPIFFE_Trust_Domain_and_Bundle.md

import * as z from "zod";
import { PARTNER_ROOTS_MAX } from "#agent/api/security/federation.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { usableRoot } from "#agent/io/partner-chain.ts";

const ROOT_BASE64_MAX = 8_192;

const bundle = z.object({
  keys: z.array(z.looseObject({ use: z.unknown().optional() })).max(256),
  spiffe_refresh_hint: z.number().optional(),
});
/** X509-SVID.md 6.2: only the first certificate of an entry counts. */
const entry = z.object({ x5c: z.tuple([z.base64().max(ROOT_BASE64_MAX)], z.unknown()) });

export interface SpiffeBundle {
  /** PEM, sorted. Empty: the trust domain has withdrawn all its roots. */
  readonly roots: readonly string[];
  readonly refreshSeconds: number | undefined;
}

/** Skips the keys of other uses. The error completes the sentence "the bundle ...". */
export function readSpiffeBundle(text: string): Result<SpiffeBundle, string> {
  const parsed = bundle.safeParse(tryParseJson(text));
  if (!parsed.success) return err("is no JSON Web Key Set");
  const entries = parsed.data.keys.filter(({ use }) => use === "x509-svid");
  if (entries.length > PARTNER_ROOTS_MAX) return err(`has more than ${PARTNER_ROOTS_MAX} roots`);
  const roots = new Set<string>();
  for (const one of entries) {
    const root = usableRoot(Buffer.from(entry.safeParse(one).data?.x5c[0] ?? "", "base64"));
    if (root === undefined) return err("has a root that is no CA, or that has name constraints");
    roots.add(root);
  }
  return ok({ roots: [...roots].sort(), refreshSeconds: parsed.data.spiffe_refresh_hint });
}
