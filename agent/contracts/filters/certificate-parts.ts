// Parses the x-forwarded-client-cert element that a gateway builds for a client's certificate
// (agent/os/tls/client-certificate.ts).

const PART = /([A-Za-z]+)=("(?:[^"\\]|\\.)*"|[^;]*)(?:;|$)/gy;

/**
 * Returns all values with that key, joined by ",". Empty if there are none or if there is no
 * certificate.
 */
export function certificatePart(
  element: string | undefined,
  name: "Hash" | "Cert" | "Subject" | "URI" | "DNS",
): string {
  const parts = [...(element ?? "").matchAll(PART)].filter(([, is]) => is === name);
  return parts.map(([, , value = ""]) => plain(value, name)).join(",");
}

/** Unquotes a value. A subject keeps its escapes, which are its own (RFC 2253). */
function plain(value: string, name: string): string {
  if (!value.startsWith('"')) return value;
  const inner = value.slice(1, -1);
  return name === "Subject" ? inner : inner.replace(/\\(.)/g, "$1");
}
