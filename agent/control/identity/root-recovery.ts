// Brings back a host that missed a root rotation, and so cannot open a session (ADR 125). The host
// finds the current root by the signed succession, and proves its identity with its join key.
import { joinKeyText, parseRootsResponse, ROOTS_PATH } from "#agent/api/session/trust.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { postJson } from "#agent/control/client/server-client.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { PEM_BYTES_MAX, sha256OfCertificate } from "#agent/pki/pem.ts";
import { fetchUnverifiedRoots, findSuccessor } from "#agent/pki/root-succession.ts";
import { openSigningKey, signText } from "#agent/pki/signature.ts";
import type { TrustBundle } from "#agent/pki/trust-bundle.ts";
import type { CertificateRenewer } from "./certificate-renewer.ts";
import { JOIN_KEY_FILE } from "./identity-files.ts";

interface RecoveryDeps {
  readonly trust: TrustBundle;
  readonly identities: Pick<
    CertificateRenewer,
    "own" | "trustSequence" | "useTrust" | "useSuccessor"
  >;
  readonly clock: Clock;
  readonly log: Log;
  isStopped(): boolean;
}

/**
 * Adopts the roots of the server at this URL, if it has a trusted root or that root's successor.
 * A compromised root is followed too: its thief can already impersonate the server to this host.
 */
export async function recoverRoots(server: string, deps: RecoveryDeps): Promise<void> {
  const { trust, identities, clock, log } = deps;
  const { trustDomain, roots, hash } = trust;
  const { retired, current } = (await fetchUnverifiedRoots(new URL(server))) ?? {};
  if (retired === undefined || current?.sequence === identities.trustSequence) return;
  const hashes = roots.flatMap((root) => sha256OfAnchor(root) ?? []);
  const successor = await findSuccessor(
    { trustDomain, retired },
    hashes,
    clock.wallMs(),
    identities.own?.notBeforeMs,
  );
  const tls = serverTls(
    { trustDomain, roots: successor ? [successor.successorPem] : roots },
    undefined,
  );
  const response = await postJson(new URL(ROOTS_PATH, server), {}, tls);
  const verified = response.ok ? parseRootsResponse(response.value) : response;
  if (!verified.ok || trust.hash !== hash || deps.isStopped()) return;
  if (successor?.isCompromised)
    log.warn("the mesh's root was compromised; closing all mesh connections");
  if (successor !== undefined) identities.useSuccessor(successor);
  identities.useTrust(verified.value.current);
}

/** Resolves to undefined if the key is missing or damaged. Only a former root's certificate needs it. */
export async function signWithJoinKey(
  files: StateFiles,
  leafPem: string,
  csrs: readonly string[],
): Promise<string | undefined> {
  try {
    const key = await openSigningKey((await files.read(JOIN_KEY_FILE, PEM_BYTES_MAX)) ?? "");
    return await signText(key, joinKeyText(sha256OfCertificate(leafPem), csrs));
  } catch {
    return undefined;
  }
}
