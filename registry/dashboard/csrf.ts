// Security headers and CSRF checks for the dashboard. The Content Security Policy allows only
// resources from this server, and no inline script, style or handler. The checks verify that a
// request which opens or changes something comes from the dashboard.
import { timingSafeEqual } from "node:crypto";
import { createMiddleware } from "hono/factory";
import type { Bindings } from "#registry/http/peer.ts";

export const COOKIE = "ironmesh-session";
/**
 * Browsers accept a `__Host-` cookie only if it is Secure, has no Domain and covers the whole host
 * (RFC 6265bis 4.1.3.2).
 */
export const COOKIE_NAME = `__Host-${COOKIE}`;
export const CSRF_FIELD = "x-ironmesh-csrf";

export const CONTENT_SECURITY_POLICY = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "img-src 'self'",
  "connect-src 'self'",
  "base-uri 'none'",
  "form-action 'none'",
  "frame-ancestors 'none'",
  "require-trusted-types-for 'script'",
  "trusted-types 'none'",
].join("; ");

/** Set on every response under /dashboard, including errors. */
export const securityHeaders: { readonly [name: string]: string } = {
  "content-security-policy": CONTENT_SECURITY_POLICY,
  "cross-origin-opener-policy": "same-origin",
  "cross-origin-resource-policy": "same-origin",
  "permissions-policy": "camera=(), geolocation=(), microphone=(), payment=(), usb=()",
  "referrer-policy": "no-referrer",
  "x-content-type-options": "nosniff",
  "x-frame-options": "DENY",
};

export const withSecurityHeaders = createMiddleware<{ Bindings: Bindings }>(async (c, next) => {
  await next();
  for (const [name, value] of Object.entries(securityHeaders)) c.header(name, value);
  if (!c.res.headers.has("cache-control")) c.header("cache-control", "no-store");
});

/**
 * True if Origin and Sec-Fetch-Site show that the request comes from the dashboard. Browsers send
 * Origin on everything but plain navigations.
 */
export function isSameOrigin(fields: {
  readonly origin: string | undefined;
  readonly host: string | undefined;
  readonly fetchSite: string | undefined;
}): boolean {
  const { origin, host, fetchSite } = fields;
  if (fetchSite !== undefined && fetchSite !== "same-origin") return false;
  return host !== undefined && origin === `https://${host}`;
}

/** Compares two strings in constant time. */
export function areEqualTexts(a: string, b: string | undefined): boolean {
  const left = Buffer.from(a);
  const right = Buffer.from(b ?? "");
  return left.length === right.length && timingSafeEqual(left, right);
}
