// Parsers and constants for small policy values. The schemas share them with agents, which load no
// schema.

export const isPortText = (text: string): boolean =>
  /^[1-9][0-9]{0,4}$/.test(text) && Number(text) <= 65_535;

/** Braces are reserved for path templates, so no other path may contain them. */
export const hasBraces = (text: string): boolean => /[{}]/.test(text);

/**
 * A whole segment may be `{*}`. The last operator may be `{**}`. Everything else is literal (RFC
 * 3986 pchar, without `*`).
 */
export const isPathTemplate = (text: string): boolean =>
  /^(?:\/(?:\{\*\}|[\w.~!$&'()+,;:@=%-]+))*(?:\/\{\*\*\}(?:\/[\w.~!$&'()+,;:@=%-]+)*)?\/?$/.test(
    text,
  );

/**
 * Annotation that turns off an AuthorizationPolicy's enforcement. The decisions that it would
 * change are logged and counted.
 */
export const DRY_RUN = "istio.io/dry-run";
/** The values that Istio parses as true and false (Go's strconv.ParseBool). */
const TRUE = ["1", "t", "T", "true", "TRUE", "True"];
const FALSE = ["0", "f", "F", "false", "FALSE", "False"];
export const isDryRunText = (text: string): boolean => TRUE.includes(text) || FALSE.includes(text);

export const isDryRun = (annotations: { readonly [name: string]: string } = {}): boolean =>
  TRUE.includes(annotations[DRY_RUN] ?? "");

/** A service account of the policy's own namespace, or `NAMESPACE/ACCOUNT`. */
export const isAccountText = (text: string): boolean =>
  /^[^/*]+(?:\/[^/*]+)?$/.test(text) && text.length <= 320;

/** The condition key for a request's host, under its HTTP/2 name. */
export const AUTHORITY_KEY = "request.headers[:authority]";

const HEADER_KEY = /^request\.headers\[[!#$%&'*+\-.^_`|~0-9A-Za-z]+\]$/;

const CLAIM_KEY = /^request\.auth\.claims((?:\[[^[\]]+\])+)$/;
/**
 * Parses a claim key: `request.auth.claims[a][b]` is claim b inside claim a. Returns undefined for
 * other keys.
 */
export const claimPathOf = (key: string): readonly string[] | undefined =>
  CLAIM_KEY.exec(key)?.[1]?.slice(1, -1).split("][");

const ROUTE_CLAIM = /^@request\.auth\.claims(?:((?:\.[^.[\]]+)+)|((?:\[[^[\]]+\])+))$/i;
/**
 * Parses `@request.auth.claims.a.b` or `@request.auth.claims[a][b]`, which a route uses in place of
 * a header name. Returns undefined for a real header.
 */
export function routeClaimOf(name: string): readonly string[] | undefined {
  const [, dotted, bracketed] = ROUTE_CLAIM.exec(name) ?? [];
  return dotted?.slice(1).split(".") ?? bracketed?.slice(1, -1).split("][");
}

/**
 * The capability that agents announce for a condition key. All header keys share one capability,
 * and so do all claim keys.
 */
export const conditionCapability = (key: string): string =>
  HEADER_KEY.test(key) ? HEADER_CAPABILITY : CLAIM_KEY.test(key) ? CLAIM_CAPABILITY : key;
export const HEADER_CAPABILITY = "request.headers[NAME]";
export const CLAIM_CAPABILITY = "request.auth.claims[NAME]";

/** True for a single address, also if it is written as a /32 or /128 block. */
export const isOneAddress = (text: string): boolean =>
  !text.includes("/") || text.endsWith(text.includes(":") ? "/128" : "/32");

/** A socket path on the agent's host, or an abstract socket `unix://@NAME` (unix(7)). */
export const isUnixSocket = (address: string): boolean =>
  /^unix:\/\/(?:\/[^\0]*[^/\0]|@[^\0]+)$/.test(address) && address.length <= 7 + 107;

/** Not a valid regex, but Istio treats it as `{}`: the field only has to be present. */
export const MATCH_ANY = "*";

/** True for `host` and `:authority`. Setting either rewrites the authority. */
export const isHostHeader = (name: string): boolean => /^(?:host|:authority)$/i.test(name);

/**
 * retryOn conditions that never trigger: Istio has no field to name retriable headers, and there is
 * no HTTP/3.
 */
export const RETRY_NEVER = ["retriable-headers", "http3-post-connect-failure"];

/** Istio's keys in the TLS `options` of a Gateway API listener. */
export const TERMINATE_MODE = "gateway.istio.io/tls-terminate-mode";
export const CIPHER_SUITES = "gateway.istio.io/tls-cipher-suites";
export const TERMINATE_MODES = ["SIMPLE", "MUTUAL", "OPTIONAL_MUTUAL", "ISTIO_MUTUAL"] as const;
