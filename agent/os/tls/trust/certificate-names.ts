// Reads a certificate's names from its DER. Deno's X509Certificate does not escape them, so in its
// texts one name could pass for another. The functions throw on malformed input.
import { type Element, elementsIn } from "./der.ts";

const SUBJECT_ALT_NAME = "2.5.29.17";
/** Tags of GeneralName (RFC 5280 4.2.1.6). */
const NAME_TAGS = { DNS: 0x82, URI: 0x86 } as const;

/** OpenSSL's short names. */
const ATTRIBUTES: Readonly<Record<string, string>> = {
  "2.5.4.3": "CN",
  "2.5.4.4": "SN",
  "2.5.4.5": "serialNumber",
  "2.5.4.6": "C",
  "2.5.4.7": "L",
  "2.5.4.8": "ST",
  "2.5.4.9": "street",
  "2.5.4.10": "O",
  "2.5.4.11": "OU",
  "2.5.4.12": "title",
  "2.5.4.13": "description",
  "2.5.4.15": "businessCategory",
  "2.5.4.16": "postalAddress",
  "2.5.4.17": "postalCode",
  "2.5.4.18": "postOfficeBox",
  "2.5.4.20": "telephoneNumber",
  "2.5.4.41": "name",
  "2.5.4.42": "GN",
  "2.5.4.43": "initials",
  "2.5.4.44": "generationQualifier",
  "2.5.4.45": "x500UniqueIdentifier",
  "2.5.4.46": "dnQualifier",
  "2.5.4.65": "pseudonym",
  "2.5.4.72": "role",
  "0.9.2342.19200300.100.1.1": "UID",
  "0.9.2342.19200300.100.1.3": "mail",
  "0.9.2342.19200300.100.1.25": "DC",
  "1.2.840.113549.1.9.1": "emailAddress",
  "1.2.840.113549.1.9.2": "unstructuredName",
  "1.2.840.113549.1.9.8": "unstructuredAddress",
};

const UTF8_STRING = 0x0c;
const BMP_STRING = 0x1e;
/** NumericString, PrintableString, TeletexString, IA5String and VisibleString. */
const SINGLE_BYTE_STRINGS = [0x12, 0x13, 0x14, 0x16, 0x1a];

/** The subject alternative names of one kind, with one character for each byte. */
export function alternativeNames(extensions: Element | undefined, kind: "DNS" | "URI"): string[] {
  const extension = elementsIn(extensions?.content)
    .map(({ content }) => elementsIn(content))
    .find(([id]) => id !== undefined && oidOf(id) === SUBJECT_ALT_NAME);
  const [names] = elementsIn(extension?.at(-1)?.content);
  return elementsIn(names?.content)
    .filter(({ tag }) => tag === NAME_TAGS[kind])
    .map(({ content }) => Buffer.from(content).toString("latin1"));
}

export const extensionOids = (extensions: Element | undefined): string[] =>
  elementsIn(extensions?.content).flatMap(({ content }) =>
    elementsIn(content).slice(0, 1).map(oidOf),
  );

/** The unescaped values of one attribute of a name, with one character for each byte of UTF-8. */
export const attributeValues = (name: Element, shortName: "CN" | "O"): string[] =>
  elementsIn(name.content)
    .flatMap(({ content }) => elementsIn(content))
    .flatMap(({ content }) => {
      const [type, value] = elementsIn(content);
      const isWanted = type && value && ATTRIBUTES[oidOf(type)] === shortName;
      return isWanted ? (utf8Of(value)?.toString("latin1") ?? []) : [];
    });

/** Formats a name like `openssl x509 -nameopt RFC2253`. The result is printable ASCII. */
export const distinguishedName = (name: Element): string =>
  elementsIn(name.content)
    .map(({ content }) => elementsIn(content).map(attributeOf).reverse().join("+"))
    .reverse()
    .join(",");

/** RFC 2253 2.3 and 2.4. */
function attributeOf({ content }: Element): string {
  const [type, value] = elementsIn(content);
  if (type === undefined || value === undefined) throw new Error("malformed name");
  const oid = oidOf(type);
  const [name, text] = [ATTRIBUTES[oid], utf8Of(value)];
  if (name === undefined || text === undefined) return `${name ?? oid}=#${hexOf(value.encoded)}`;
  const escaped = text
    .toString("latin1")
    .replace(/[,+"\\<>;]|^[ #]| $/g, "\\$&")
    .replace(/[^\x20-\x7e]/g, (byte) => `\\${hexOf(Buffer.from(byte, "latin1"))}`);
  return `${name}=${escaped}`;
}

function utf8Of({ tag, content }: Element): Buffer | undefined {
  const bytes = Buffer.from(content);
  if (tag === UTF8_STRING) return bytes;
  if (tag === BMP_STRING) return Buffer.from(bytes.swap16().toString("utf16le"));
  return SINGLE_BYTE_STRINGS.includes(tag) ? Buffer.from(bytes.toString("latin1")) : undefined;
}

const hexOf = (bytes: Uint8Array): string => Buffer.from(bytes).toString("hex").toUpperCase();

/** Bounds the cost of the arithmetic. An OID with a UUID has 20 bytes. */
const OID_BYTES_MAX = 128;

/** X.690 8.19. */
function oidOf({ content }: Element): string {
  if (content.length > OID_BYTES_MAX || (content.at(-1) ?? 0x80) >= 0x80)
    throw new Error("malformed OID");
  const arcs: bigint[] = [];
  let arc = 0n;
  for (const byte of content) {
    if (arc === 0n && byte === 0x80) throw new Error("malformed OID");
    arc = arc * 128n + BigInt(byte & 0x7f);
    if (byte >= 0x80) continue;
    arcs.push(arc);
    arc = 0n;
  }
  const [first = 0n, ...rest] = arcs;
  const root = first < 80n ? first / 40n : 2n;
  return [root, first - 40n * root, ...rest].join(".");
}
