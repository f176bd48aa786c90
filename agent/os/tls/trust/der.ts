// Reads the fields of certificates and CRLs that the runtimes do not expose, or format differently.
// The functions throw on malformed input.

const EXPLICIT_VERSION = 0xa0;
const EXPLICIT_EXTENSIONS = 0xa3;

export interface Element {
  readonly tag: number;
  readonly content: Uint8Array;
  /** With the tag and the length. */
  readonly encoded: Uint8Array;
}

/** Reads a TBSCertificate (RFC 5280 4.1). */
export function fieldsOf(der: Uint8Array) {
  const [serial, , issuer, , subject, key, ...rest] = signedFieldsOf(der, EXPLICIT_VERSION);
  if (!serial || !issuer || !subject || !key) throw new Error("malformed certificate");
  const [extensions] = elementsIn(rest.find(({ tag }) => tag === EXPLICIT_EXTENSIONS)?.content);
  return { serial, issuer, subject, key, extensions };
}

/** The signed fields of a certificate or a CRL, without the optional version. */
export function signedFieldsOf(der: Uint8Array, versionTag: number): Element[] {
  const [signed] = elementsIn(elementsIn(der)[0]?.content);
  const fields = elementsIn(signed?.content);
  return fields[0]?.tag === versionTag ? fields.slice(1) : fields;
}

/** Splits DER into its top-level elements (X.690 8.1). */
export function elementsIn(bytes: Uint8Array = new Uint8Array(0)): Element[] {
  const elements: Element[] = [];
  for (let at = 0; at < bytes.length; ) {
    const start = at;
    const [tag = 0, first = 0] = [bytes[at++], bytes[at++]];
    let length = first < 0x80 ? first : 0;
    for (let left = first - 0x80; left > 0; left--) length = length * 256 + (bytes[at++] ?? 0);
    if (at + length > bytes.length) throw new Error("malformed DER");
    elements.push({
      tag,
      content: bytes.subarray(at, at + length),
      encoded: bytes.subarray(start, at + length),
    });
    at += length;
  }
  return elements;
}
