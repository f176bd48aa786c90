// The certificate of a user of `meshctl port-forward`. It has no chain to the mesh's root, and no
// SPIFFE ID. Only its endorsement (trust-anchor.ts) makes it valid, so every other TLS server that
// trusts the root rejects it: Istio's proxies, gateways, apps and the config server.
import { isEndorsed } from "./trust-anchor.ts";

const URI_PREFIX = "urn:ironmesh:user:";
const ONLY_NAME = new RegExp(`^URI:${URI_PREFIX}([\\w-]+)$`);
/** An endorsed certificate is shorter than 64 KiB. */
export const USER_URI_CHARS_MAX = 49_152;

export interface User {
  /** `user:NAME` */
  readonly identity: string;
  /** `group:NAME` */
  readonly groups: readonly string[];
}

/** The certificate's only subjectAltName. */
export const writeUserUri = ({ identity, groups }: User): string =>
  URI_PREFIX + Buffer.from(JSON.stringify([identity, ...groups])).toString("base64url");

/** Undefined unless one of the trust anchors has endorsed it as a user's. Does not check its dates. */
export function readUser(
  certificate: { readonly subjectAltName?: string | undefined; readonly raw: Uint8Array },
  anchors: readonly string[],
): User | undefined {
  const [, encoded] = ONLY_NAME.exec(certificate.subjectAltName ?? "") ?? [];
  if (encoded === undefined || !isEndorsed(certificate.raw, anchors)) return undefined;
  const [identity = "", ...groups]: string[] = JSON.parse(
    String(Buffer.from(encoded, "base64url")),
  );
  return { identity, groups };
}
