// The request headers that a gateway accepts only from a trusted proxy.

/** Apps take the client's address, or their own host, scheme or path, from these headers of a proxy. */
export const PROXY_HEADERS: readonly string[] = [
  "forwarded",
  "path_info",
  "script_name",
  "x-forwarded-host",
  "x-forwarded-port",
  "x-forwarded-prefix",
  "x-forwarded-protocol",
  "x-forwarded-scheme",
  "x-forwarded-server",
  "x-forwarded-ssl",
  "x-forwarded-uri",
  "x-original-uri",
  "x-original-url",
  "x-real-ip",
  "x-rewrite-url",
];
