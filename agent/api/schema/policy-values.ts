// Small grammars of policies, shared by their schemas and by agents, which load no schema.

export const isPortText = (text: string): boolean =>
  /^[1-9][0-9]{0,4}$/.test(text) && Number(text) <= 65_535;

/** Braces mean templates only, so they are in no other path. */
export const hasBraces = (text: string): boolean => /[{}]/.test(text);

/** Whole segments may be `{*}`, and one of them, after which no other is, `{**}`. The rest is literal (RFC 3986 pchar, without `*`). */
export const isPathTemplate = (text: string): boolean =>
  /^(?:\/(?:\{\*\}|[\w.~!$&'()+,;:@=%-]+))*(?:\/\{\*\*\}(?:\/[\w.~!$&'()+,;:@=%-]+)*)?\/?$/.test(
    text,
  );

/** On an AuthorizationPolicy: it is not enforced, and what it would change is logged and counted. */
export const DRY_RUN = "istio.io/dry-run";
/** What Istio reads as true and as false (Go's strconv.ParseBool). */
const TRUE = ["1", "t", "T", "true", "TRUE", "True"];
const FALSE = ["0", "f", "F", "false", "FALSE", "False"];
export const isDryRunText = (text: string): boolean => TRUE.includes(text) || FALSE.includes(text);

export const isDryRun = (annotations: { readonly [name: string]: string } = {}): boolean =>
  TRUE.includes(annotations[DRY_RUN] ?? "");

/** A service account of the policy's own namespace, or `NAMESPACE/ACCOUNT`. */
export const isAccountText = (text: string): boolean =>
  /^[^/*]+(?:\/[^/*]+)?$/.test(text) && text.length <= 320;

/** The host of a request, by the name that HTTP/2 gives it. */
export const AUTHORITY_KEY = "request.headers[:authority]";

const HEADER_KEY = /^request\.headers\[[!#$%&'*+\-.^_`|~0-9A-Za-z]+\]$/;

const CLAIM_KEY = /^request\.auth\.claims((?:\[[^[\]]+\])+)$/;
/** `request.auth.claims[a][b]` is claim b inside claim a. Undefined: another key. */
export const claimPathOf = (key: string): readonly string[] | undefined =>
  CLAIM_KEY.exec(key)?.[1]?.slice(1, -1).split("][");

const ROUTE_CLAIM = /^@request\.auth\.claims(?:((?:\.[^.[\]]+)+)|((?:\[[^[\]]+\])+))$/i;
/** In a route, `@request.auth.claims.a.b` and `@request.auth.claims[a][b]` stand where headers do. Undefined: a header. */
export function routeClaimOf(name: string): readonly string[] | undefined {
  const [, dotted, bracketed] = ROUTE_CLAIM.exec(name) ?? [];
  return dotted?.slice(1).split(".") ?? bracketed?.slice(1, -1).split("][");
}

/** What agents announce for a condition's key: any header is one word, and so is any claim. */
export const conditionCapability = (key: string): string =>
  HEADER_KEY.test(key) ? HEADER_CAPABILITY : CLAIM_KEY.test(key) ? CLAIM_CAPABILITY : key;
export const HEADER_CAPABILITY = "request.headers[NAME]";
export const CLAIM_CAPABILITY = "request.auth.claims[NAME]";

/** As a block of one it may be written, too. */
export const isOneAddress = (text: string): boolean =>
  !text.includes("/") || text.endsWith(text.includes(":") ? "/128" : "/32");

/** In the file system of the agent's host, or `unix://@NAME` beside it (unix(7)). */
export const isUnixSocket = (address: string): boolean =>
  /^unix:\/\/(?:\/[^\0]*[^/\0]|@[^\0]+)$/.test(address) && address.length <= 7 + 107;

/** Where a regex may stand: no regex, but Istio reads it as `{}`. The field needs only be there. */
export const MATCH_ANY = "*";

/** `host`, or what HTTP/2 calls it. To set it is to rewrite the authority. */
export const isHostHeader = (name: string): boolean => /^(?:host|:authority)$/i.test(name);

/** Words of retryOn that are never the case: no field of Istio names such headers, and there is no HTTP/3. */
export const RETRY_NEVER = ["retriable-headers", "http3-post-connect-failure"];

/** Keys of `options` in the TLS of the Gateway API's listeners, which Istio has. */
export const TERMINATE_MODE = "gateway.istio.io/tls-terminate-mode";
export const CIPHER_SUITES = "gateway.istio.io/tls-cipher-suites";
export const TERMINATE_MODES = ["SIMPLE", "MUTUAL", "OPTIONAL_MUTUAL", "ISTIO_MUTUAL"] as const;
export const suitesIn = (text: string): string[] => text.split(",").map((name) => name.trim());
