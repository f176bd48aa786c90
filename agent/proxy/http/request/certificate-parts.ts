// Reads what a gateway tells of a client's certificate (agent/os/tls/client-certificate.ts): an element of x-forwarded-client-cert.

const PART = /([A-Za-z]+)=("(?:[^"\\]|\\.)*"|[^;]*)(?:;|$)/gy;

/** All values of that name, joined by ",". Empty: it has none, or there is no certificate. */
export function certificatePart(
  element: string | undefined,
  name: "Hash" | "Cert" | "Subject" | "URI" | "DNS",
): string {
  const parts = [...(element ?? "").matchAll(PART)].filter(([, is]) => is === name);
  return parts.map(([, , value = ""]) => plain(value, name)).join(",");
}

/** A subject has escapes of its own (RFC 2253). */
function plain(value: string, name: string): string {
  if (!value.startsWith('"')) return value;
  const inner = value.slice(1, -1);
  return name === "Subject" ? inner : inner.replace(/\\(.)/g, "$1");
}
