// Fetches a partner's bundle, and from a mesh also its exports.
// https://github.com/spiffe/spiffe/blob/main/standards/SPIFFE_Federation.md

import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { EXPORTS_PATH, type PartnerExports } from "#agent/api/security/federation.ts";
import { SPIFFE_PATHS } from "#agent/api/security/svid.ts";
import { messageOf } from "#agent/base/errors.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { type ClientTls, httpRequest, targetOf } from "#agent/io/http-client.ts";
import { uriIn } from "#agent/pki/pem.ts";
import { readSpiffeBundle, type SpiffeBundle } from "#agent/pki/spiffe-bundle.ts";
import type { StoredPartner } from "#registry/model/partners.ts";
import { partnerExports } from "./imports.ts";

const LIMITS = { timeoutMs: 5_000, bytesMax: 4_194_304 };
/** The words of Bun, and of Deno. */
const UNTRUSTED_CHAIN = /self.signed cert|unable to (?:get|verify)|signature|UnknownIssuer/i;

export interface Fetched {
  readonly bundle: SpiffeBundle;
  /** A sentence if the partner's server has listed none. Absent: the partner is no mesh. */
  readonly exports?: PartnerExports | string;
}

export interface FetchRequest {
  readonly partner: StoredPartner;
  /** One of its `servers`, or its bundle endpoint. */
  readonly url: string;
  /** This server's chain and key, in PEM. */
  readonly own: { readonly certificates: readonly string[]; readonly keyPem: string } | undefined;
  readonly signal: AbortSignal;
}

/** Rejects with a sentence for the operator if it gets no bundle. */
export async function fetchPartner({ partner, url, own, signal }: FetchRequest): Promise<Fetched> {
  const { servers, bundleEndpoint } = partner.spec;
  const identity = servers ? serverIdentity(partner.trustDomain) : bundleEndpoint?.spiffeId;
  const tls = identity === undefined ? {} : spiffeTls(partner.status.roots, identity);
  const bundleUrl = servers ? new URL(SPIFFE_PATHS.bundle, url) : new URL(url);
  const text = await getText(bundleUrl, tls, signal).catch((cause: unknown) => {
    if (identity === undefined || !UNTRUSTED_CHAIN.test(messageOf(cause))) throw cause;
    throw new Error(
      "its server has none of the stored roots, as after a missed rotation: run `meshctl cluster partner connect` with its current hash or bundle",
    );
  });
  const bundle = readSpiffeBundle(text);
  if (!bundle.ok) throw new Error(`the bundle ${bundle.error}`);
  if (servers === undefined) return { bundle: bundle.value };
  const mutual = { ...tls, ...(own && { cert: own.certificates.join(""), key: own.keyPem }) };
  const exports = await getText(new URL(EXPORTS_PATH, url), mutual, signal)
    .then(readExports)
    .catch(messageOf);
  return { bundle: bundle.value, exports };
}

function readExports(text: string): PartnerExports | string {
  const { data, error } = partnerExports.safeParse(tryParseJson(text));
  return data ?? `its list of exports is invalid at ${error?.issues[0]?.path.join(".")}`;
}

/** The profile https_spiffe. An empty list of CAs would mean the host's. */
function spiffeTls(roots: readonly string[], identity: string): ClientTls {
  if (roots.length === 0) throw new Error("it has withdrawn all its roots");
  return {
    ca: [...roots],
    checkServerIdentity: (_host, { subjectaltname = "" }) =>
      uriIn(subjectaltname) === identity
        ? undefined
        : new Error(`the server's certificate is not for ${identity}`),
  };
}

const STATUS_TEXTS: Readonly<Record<number, string>> = {
  403: "it has not connected this mesh, or has other roots for it",
  409: "it has connected this mesh under several names",
};

async function getText(url: URL, tls: ClientTls, signal: AbortSignal): Promise<string> {
  const { status, body } = await httpRequest({ ...targetOf(url, tls), signal }, LIMITS);
  if (status !== 200)
    throw new Error(
      (url.pathname === EXPORTS_PATH && STATUS_TEXTS[status]) || `${url} responds with ${status}`,
    );
  return body.toString();
}
