// security.istio.io RequestAuthentication: whose tokens name the end user of a request, and where they are found.
// https://istio.io/latest/docs/reference/config/security/request_authentication/
import * as z from "zod";
import { headerName } from "../schema/http-fields.ts";
import {
  across,
  duration,
  fields,
  list,
  nonEmpty,
  nonEmptyList,
  type Report,
} from "../schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "../schema/target-refs.ts";
import { keySetProblem, keysUrlProblem } from "./jwks.ts";
import { selector } from "./security.ts";

/** Fields that frame the message, or say who calls: no claim may be written there. */
const RESERVED =
  /^(?:host|connection|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade|content-length|x-forwarded-client-cert)$/i;
const claimHeader = headerName.refine((name) => !RESERVED.test(name), {
  error: "cannot hold claims: it frames the message, or names the calling workload",
});

const tokenHeader = fields({
  name: headerName.describe("Header that holds the token."),
  prefix: z
    .string()
    .regex(/^[\x20-\x7e]*$/, { error: "must be printable ASCII" })
    .optional()
    .describe(
      'What stands before the token, such as `"Bearer "`. Compared without regard to case.',
    ),
});

const claimToHeader = fields({
  header: claimHeader.describe("Header that the app gets. What a client sends in it is removed."),
  claim: nonEmpty.describe("Name of the claim; `a.b` is `b` inside `a`."),
});

const parameterName = z
  .string()
  .regex(/^[^\s&=#;,"]+$/, { error: "must be a name without spaces, &, =, #, ;, comma or quotes" });

const jwtRule = fields(
  {
    issuer: nonEmpty
      .optional()
      .describe("Must be the token's `iss`. Default: any issuer whose keys are named below."),
    audiences: nonEmptyList(nonEmpty)
      .optional()
      .describe(
        "One of these must be in the token's `aud`, else the answer is 403. `https://` before and `/` after a name do not count. Default: any.",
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
        "Where the issuer publishes its keys. Default, without `jwks`: what the issuer's `/.well-known/openid-configuration` names.",
      ),
    jwks_uri: z
      .string()
      .check(across(problemOf(keysUrlProblem)))
      .optional()
      .describe("The same as jwksUri."),
    fromHeaders: nonEmptyList(tokenHeader)
      .optional()
      .describe(
        "Headers that may hold a token. Default, when no place is named at all: `Authorization: Bearer TOKEN` and the query parameter `access_token`.",
      ),
    fromParams: nonEmptyList(parameterName)
      .optional()
      .describe("Query parameters that may hold a token."),
    fromCookies: nonEmptyList(parameterName).optional().describe("Cookies that may hold a token."),
    outputPayloadToHeader: claimHeader
      .optional()
      .describe(
        "Header in which the app gets the token's payload, in base64url as it was signed. What a client sends in it is removed.",
      ),
    forwardOriginalToken: z
      .boolean()
      .optional()
      .describe(
        "True: the app gets the token too. Default false: it is removed from headers and from the query. Cookies always stay.",
      ),
    outputClaimToHeaders: nonEmptyList(claimToHeader)
      .optional()
      .describe(
        "Claims that the app gets as headers: text, numbers and booleans as they are, lists and objects as base64 of their JSON.",
      ),
    timeout: duration.optional().describe("How long to wait for the issuer's keys. Default 5s."),
    spaceDelimitedClaims: list(nonEmpty)
      .max(64)
      .optional()
      .describe(
        "Claims that policies read as a list of words. `scope` and `permission` always are.",
      ),
  },
  { notYet: {} },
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
  const { issuer, jwks, jwksUri, jwks_uri, outputClaimToHeaders = [] } = rule;
  const given = [jwks, jwksUri, jwks_uri].filter((one) => one !== undefined).length;
  if (given > 1) report("must have only one of jwks and jwksUri");
  if (given === 0 && issuer === undefined) report("must have an issuer, jwks or jwksUri");
  if (given === 0 && issuer !== undefined && keysUrlProblem(issuer) !== undefined)
    report("is no URL, so its keys cannot be found: add jwks or jwksUri beside it", "issuer");
  const seen = new Set<string>();
  outputClaimToHeaders.forEach(({ header }, i) => {
    if (seen.has(header.toLowerCase()))
      report("is the header of another claim already", "outputClaimToHeaders", i, "header");
    seen.add(header.toLowerCase());
  });
}

export const requestAuthenticationSpec = fields(
  {
    selector,
    targetRefs,
    jwtRules: list(jwtRule)
      .optional()
      .describe(
        "A token must satisfy one of the rules that look where it stands. Rules of all RequestAuthentications that hold for a workload count together.",
      ),
  },
  { notYet: { targetRef: "write targetRefs" } },
).check(across(checkSelectorOrTargets));
export type RequestAuthenticationSpec = z.infer<typeof requestAuthenticationSpec>;
export type JwtRuleSpec = NonNullable<RequestAuthenticationSpec["jwtRules"]>[number];
