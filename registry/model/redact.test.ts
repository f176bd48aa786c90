// Tests the redaction of secrets in resources, for the audit and the dashboard.
import { expect, test } from "bun:test";
import * as z from "zod";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { editLines } from "./edit-lines.ts";
import { isSecret, withoutSecrets, withoutUrlSecrets } from "./redact.ts";

const SECRET_LIKE =
  /secret|token|passw|key|credential|header|cookie|bearer|env(?!oy)|body|inline|jwk|metadata|param|args|command/i;
/** These fields hold names, paths of files or settings. A new field belongs here, or in SECRET_FIELD of redact.ts. */
const PUBLIC = `
allowBearerTokens allowCredentials allowHeaders allowedHeaders allowedResponseHeaders authorizationParams bufferedBody
caCertCredentialName caCertCredentialNames cookie credentialName credentialNames
environment exposeHeaders forwardBody forwardOriginalToken fromCookies fromHeaders fromParams header headersToDownstreamOnAllow
headersToDownstreamOnDeny headersToUpstreamOnAllow httpCookie httpHeaderName httpQueryParameterName imagePullSecret
includeRequestBodyInCheck includeRequestHeadersInCheck jwksUri jwks_uri key maxRequestHeadersSize metadata outputClaimToHeaders
outputPayloadToHeader privateKey requestBodyTimeout requestHeadersTimeout requestMetadata responseHeader responseHeaders
`;

/** The names of the fields that are not hidden, and not inside a hidden one. */
function* visibleNames(schema: unknown): Iterable<string> {
  if (typeof schema !== "object" || schema === null) return;
  for (const [keyword, inner] of Object.entries(schema)) {
    if (keyword !== "properties" || !isMapping(inner)) yield* visibleNames(inner);
    else
      for (const [name, field] of Object.entries(inner))
        if (!isSecret(name, {})) yield* [name, ...visibleNames(field)];
  }
}

test("each field with a secret-like name is hidden, or listed as public", () => {
  const names = Object.values(KIND_SCHEMAS).flatMap(({ spec: schema }) => [
    ...visibleNames(z.toJSONSchema(schema, { io: "input", unrepresentable: "any" })),
  ]);
  const suspects = [...new Set(names)].filter((name) => SECRET_LIKE.test(name));
  expect(suspects.sort()).toEqual(PUBLIC.trim().split(/\s+/));
});

test.each([
  ["https://idp?user=a@b.example&key=s3cret", "https://idp?(hidden)"],
  ["https://ann:p@s3cret@idp/keys", "https://(hidden)@idp/keys"],
  ["https://ann:s3cret@idp/a@b?key=s3cret", "https://(hidden)@idp/a@b?(hidden)"],
])("an @ in %s reveals no secret", (url, redacted) => {
  expect(withoutUrlSecrets(url)).toBe(redacted);
});

/**
 * The audit's text for a new field, a changed field and a new mapping, and the dashboard's text.
 */
function redactedTexts(spec: Record<string, string>, field: string): string[] {
  const [metadata, kind] = [{ name: "a", namespace: "default" }, "VirtualService"] as const;
  const of = (inner: unknown) => ({ apiVersion: "v1", kind, metadata, spec: { inner } });
  const after = of(spec);
  const earlier = [{ ...spec, [field]: undefined }, { ...spec, [field]: "/old" }, undefined];
  const edits = earlier.map((one) => ({ before: of(one), after, subject: after }));
  return [...editLines(edits), JSON.stringify(withoutSecrets(after))];
}

test.each([
  ["jwksUri", "https://idp/keys?s3cret"],
  ["uri", "/in?s3cret?a=b"],
  ["jwksUri", "https://ann:s3cret?s3cret@idp/keys"],
  ["jwksUri", "https://idp:8443?a@s3cret"],
  ["regex", "/in\\?s3cret"],
  ["regex", "/in?key=s3cret"],
])("the audit and the dashboard hide the secret of %s: %s", (field, text) => {
  for (const redacted of redactedTexts({ [field]: text }, field)) {
    expect(redacted).toContain("(hidden)");
    expect(redacted).not.toContain("s3cret");
  }
});

test.each([
  ["regex", {}],
  ["match", {}],
  ["value", { type: "RegularExpression" }],
])("the operator ? of a regular expression in %s stays visible", (field, others) => {
  const regex = "(?i)/colou?r/?.*";
  for (const redacted of redactedTexts({ ...others, [field]: regex }, field))
    expect(redacted).toContain(regex);
});
