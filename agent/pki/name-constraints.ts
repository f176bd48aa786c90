// Checks the name constraints of a certification path (RFC 5280 4.2.1.10), critical or not. A name
// that cannot be compared with a constraint of its form is rejected. That includes IP addresses:
// BoringSSL rejects every address under an address constraint, even a permitted one.
import { AsnConvert } from "@peculiar/asn1-schema";
import {
  GeneralName,
  type GeneralSubtree,
  Name,
  NameConstraints,
  SubjectAlternativeName,
} from "@peculiar/asn1-x509";
import type { X509Certificate } from "@peculiar/x509";
import { SAN_OID } from "./x509.ts";

export const NAME_CONSTRAINTS_OID = "2.5.29.30";
const EMAIL_ADDRESS_OID = "1.2.840.113549.1.9.1";
/** Names times subtrees, summed over one path. */
const COMPARISONS_MAX = 4_096;

export type NameRefusal = "name_not_permitted" | "name_excluded" | "unsupported_name_constraint";

/** `path` starts with the leaf and ends with the root. Throws on a malformed extension. */
export function checkNameConstraints(path: readonly X509Certificate[]): NameRefusal | undefined {
  const extensions = path.slice(1).map((ca) => ca.getExtension(NAME_CONSTRAINTS_OID));
  // RFC 5280 6.1.3 (b): the names of a self-issued CA are exempt.
  const namesByDepth = path
    .slice(0, extensions.findLastIndex((extension) => extension !== null) + 1)
    .map((one, at) => (at > 0 && one.subject === one.issuer ? [] : namesOf(one)));
  let comparisons = 0;
  for (const [at, extension] of extensions.entries()) {
    if (extension === null) continue;
    const constraints = AsnConvert.parse(extension.value, NameConstraints);
    const permitted = [...(constraints.permittedSubtrees ?? [])];
    const excluded = [...(constraints.excludedSubtrees ?? [])];
    const names = namesByDepth.slice(0, at + 1).flat();
    const count = permitted.length + excluded.length;
    comparisons += names.length * count;
    if (count === 0 || comparisons > COMPARISONS_MAX) return "unsupported_name_constraint";
    const refusal = names.map((name) => checkName(name, permitted, excluded)).find(Boolean);
    if (refusal !== undefined) return refusal;
  }
  return undefined;
}

function checkName(
  name: GeneralName,
  permitted: readonly GeneralSubtree[],
  excluded: readonly GeneralSubtree[],
): NameRefusal | undefined {
  const [inPermitted, inExcluded] = [matches(name, permitted), matches(name, excluded)];
  if ([...inPermitted, ...inExcluded].includes(undefined)) return "unsupported_name_constraint";
  if (inPermitted.length > 0 && !inPermitted.includes(true)) return "name_not_permitted";
  return inExcluded.includes(true) ? "name_excluded" : undefined;
}

function namesOf(certificate: X509Certificate): GeneralName[] {
  const { subjectName } = certificate;
  const directoryName = AsnConvert.parse(subjectName.toArrayBuffer(), Name);
  const san = certificate.getExtension(SAN_OID);
  return [
    ...(directoryName.length === 0 ? [] : [new GeneralName({ directoryName })]),
    ...subjectName.getField(EMAIL_ADDRESS_OID).map((rfc822Name) => new GeneralName({ rfc822Name })),
    ...(san === null ? [] : AsnConvert.parse(san.value, SubjectAlternativeName)),
  ];
}

const formOf = (name: GeneralName): string | undefined =>
  Object.entries(name).find(([, value]) => value !== undefined)?.[0];

/** One result for each subtree of the name's form; undefined if the two cannot be compared. */
const matches = (name: GeneralName, subtrees: readonly GeneralSubtree[]): (boolean | undefined)[] =>
  subtrees
    .filter(({ base }) => formOf(base) === formOf(name))
    .map(({ base, minimum, maximum }) =>
      minimum === 0 && maximum === undefined ? isWithin(name, base) : undefined,
    );

function isWithin(name: GeneralName, base: GeneralName): boolean | undefined {
  const { dNSName = "", uniformResourceIdentifier = "", rfc822Name = "" } = name;
  if (base.dNSName !== undefined)
    return (
      base.dNSName === "" ||
      isHostIn(dNSName, base.dNSName) ||
      isHostIn(dNSName, `.${base.dNSName}`)
    );
  if (base.uniformResourceIdentifier !== undefined) {
    const host = /^[a-z][a-z\d+.-]*:\/\/([\w.-]+)(?::\d+)?(?:\/|$)/i.exec(
      uniformResourceIdentifier,
    );
    return isHostIn(host?.[1], base.uniformResourceIdentifier);
  }
  if (base.rfc822Name !== undefined) {
    const [mailbox, host] = /^([^@]+@)([^@]+)$/.exec(rfc822Name)?.slice(1) ?? [];
    const hostAt = base.rfc822Name.indexOf("@") + 1;
    const isMailbox = hostAt === 0 || mailbox === base.rfc822Name.slice(0, hostAt);
    return isHostIn(host, base.rfc822Name.slice(hostAt)) && isMailbox;
  }
  if (base.directoryName === undefined) return undefined;
  return base.directoryName.every((rdn, at) => folded(rdn) === folded(name.directoryName?.[at]));
}

/** A base with a leading dot matches only subdomains, and any other base only that host. */
function isHostIn(host: string | undefined, base: string): boolean | undefined {
  if (host === undefined || host.endsWith(".")) return undefined;
  const [name, wanted] = [host.toLowerCase(), base.toLowerCase()];
  return wanted.startsWith(".") ? name.endsWith(wanted) : name === wanted;
}

/** RFC 5280 7.1: the string type, case and repeated spaces do not distinguish names. */
function folded(rdn: Name[number] | undefined): string {
  const attributes = [...(rdn ?? [])].map(
    ({ type, value }) => `${type}=${value.toString().trim().replace(/\s+/g, " ").toLowerCase()}`,
  );
  return JSON.stringify(attributes.sort());
}
