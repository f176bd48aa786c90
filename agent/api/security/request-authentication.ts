// Schema of security.istio.io RequestAuthentication: the trusted JWT issuers, and where requests
// carry their tokens.
// https://istio.io/latest/docs/reference/config/security/request_authentication/
import * as z from "zod";
import { headerName } from "#agent/api/schema/http-fields.ts";
import {
  across,
  choice,
  duration,
  fields,
  list,
  nonEmpty,
  nonEmptyList,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { keySetProblem, keysUrlProblem } from "./jwks.ts";
import { selector } from "./security.ts";

/** Headers that frame the message or identify the client. Claims must not be written to them. */
const RESERVED =
  /^(?:host|connection|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade|content-length|x-forwarded-client-cert)$/i;
export const claimHeader = headerName.refine((name) => !RESERVED.test(name), {
  error: "cannot hold claims: it frames the message, or names the calling workload",
});

const tokenHeader = fields({
  name: headerName.describe("Header that holds the token."),
  prefix: z
    .string()
    .regex(/^[\x20-\x7e]*$/, { error: "must be printable ASCII" })
    .optional()
    .describe('Prefix before the token, such as `"Bearer "`. Compared case-insensitively.'),
});

const claimToHeader = fields({
  header: claimHeader
    .regex(/^[-\w]*$/, { error: "must have only letters, digits, - and _" })
    .describe("Header to set for the app. Any value that the client sent is removed."),
  claim: nonEmpty
    .max(512)
    .describe(
      "Name of the claim. `a.b` is `b` inside `a`, or else a claim with a dot in its name.",
    ),
});

export const outputClaimToHeaders = nonEmptyList(claimToHeader)
  .optional()
  .describe(
    "Claims to copy into headers for the app. Strings, numbers and booleans are copied as they are, and lists and objects as base64-encoded JSON. Numbers are never rounded.",
  );

const parameterName = z
  .string()
  .regex(/^[^\s&=#;,"]+$/, { error: "must be a name without spaces, &, =, #, ;, comma or quotes" });

const jwtRule = fields(
  {
    issuer: nonEmpty
      .optional()
      .describe(
        "Must equal the token's `iss`. Default: any issuer, if the configured keys verify the token.",
      ),
    audiences: nonEmptyList(nonEmpty)
      .optional()
      .describe(
        "The token's `aud` must contain one of these, otherwise the response is 403. A leading `https://` and a trailing `/` are ignored. Default: any.",
      ),
    jwks: z
      .string()
      .check(across(problemOf(keySetProblem)))
      .optional()
      .describe("Public keys of the issuer as a JSON Web Key Set (RFC 7517)."),
    jwksUri: z
      .string()
      .check(across(problemOf(keysUrlProblem)))
      .optional()
      .describe(
        "URL of the issuer's key set. Default without `jwks`: the URL in the issuer's `/.well-known/openid-configuration`.",
      ),
    jwks_uri: z
      .string()
      .check(across(problemOf(keysUrlProblem)))
      .optional()
      .describe("The same as jwksUri."),
    fromHeaders: nonEmptyList(tokenHeader)
      .optional()
      .describe(
        "Headers that may carry a token. Default, if no location is set at all: `Authorization: Bearer TOKEN` and the query parameter `access_token`.",
      ),
    fromParams: nonEmptyList(parameterName)
      .optional()
      .describe("Query parameters that may hold a token."),
    fromCookies: nonEmptyList(parameterName).optional().describe("Cookies that may hold a token."),
    presence: choice(["OPTIONAL", "REQUIRED"], {
      PERMISSIVE: "write OPTIONAL, which rejects an invalid token",
    })
      .optional()
      .describe(
        "REQUIRED: a request without a token that satisfies this rule gets 401, whatever other tokens it has. CORS preflights and traffic other than HTTP still pass. Default OPTIONAL.",
      ),
    outputPayloadToHeader: claimHeader
      .optional()
      .describe(
        "Header in which the app receives the token's payload, in base64url as it was signed. Any value that the client sent is removed.",
      ),
    forwardOriginalToken: z
      .boolean()
      .optional()
      .describe(
        "Forwards the token to the app. Default false: it is removed from the headers and the query. Cookies are always kept.",
      ),
    outputClaimToHeaders,
    timeout: duration.optional().describe("How long to wait for the issuer's keys. Default 5s."),
    spaceDelimitedClaims: list(nonEmpty)
      .max(64)
      .optional()
      .describe(
        "Claims that policies treat as space-separated lists. `scope` and `permission` are always treated that way.",
      ),
  },
  {
    notYet: {
      outputPayloadToMetadata:
        "policies read one token's claims; pass the others to the app with `outputClaimToHeaders`",
      failedStatusMetadataKey: "remove it; the access log and `meshctl explain` show the reason",
    },
  },
).check(across(checkKeySource));

function problemOf(find: (text: string) => string | undefined) {
  return (text: string, report: Report): void => {
    const reason = find(text);
    if (reason !== undefined) report(reason);
  };
}

interface KeyFields {
  readonly issuer?: string | undefined;
  readonly jwks?: string | undefined;
  readonly jwksUri?: string | undefined;
  readonly jwks_uri?: string | undefined;
  readonly outputClaimToHeaders?: readonly { readonly header: string }[] | undefined;
}

function checkKeySource(rule: KeyFields, report: Report): void {
  const { issuer, jwks, jwksUri, jwks_uri } = rule;
  const given = [jwks, jwksUri, jwks_uri].filter((one) => one !== undefined).length;
  if (given > 1) report("must have only one of jwks and jwksUri");
  if (given === 0 && issuer === undefined) report("must have an issuer, jwks or jwksUri");
  if (given === 0 && issuer !== undefined && keysUrlProblem(issuer) !== undefined)
    report("is not a URL, so its keys cannot be discovered: add jwks or jwksUri", "issuer");
  checkClaimHeaders(rule, report);
}

export function checkClaimHeaders({ outputClaimToHeaders = [] }: KeyFields, report: Report): void {
  const seen = new Set<string>();
  outputClaimToHeaders.forEach(({ header }, i) => {
    if (seen.has(header.toLowerCase()))
      report("is already the header of another claim", "outputClaimToHeaders", i, "header");
    seen.add(header.toLowerCase());
  });
}

export const requestAuthenticationSpec = fields({
  selector,
  targetRefs,
  jwtRules: list(jwtRule)
    .optional()
    .describe(
      "A token must satisfy one of the rules that read its location. The rules of all RequestAuthentications for a workload are combined.",
    ),
}).check(across(checkSelectorOrTargets));
export type RequestAuthenticationSpec = z.infer<typeof requestAuthenticationSpec>;
export type JwtRuleSpec = NonNullable<RequestAuthenticationSpec["jwtRules"]>[number];

export const requestAuthenticationSchema = {
  spec: requestAuthenticationSpec,
  description:
    "Lists the trusted issuers of end-user tokens (JWT). The destination host's agent enforces it on HTTP requests. A request without a token passes, unless a rule has `presence: REQUIRED` or an AuthorizationPolicy requires one. An invalid token gets 401 with `www-authenticate`, and a token for another audience gets 403. CORS preflights pass. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "end-users.yaml",
};
