// Configures openid-client from a provider's discovery document (OpenID Connect Discovery 1.0), for the
// logins of operators and of end users.
import * as oidc from "openid-client";
import type { ProviderRequest } from "#agent/api/operator/oidc.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { withClientSecret } from "./client-secret.ts";
import { isSafeUrl, ProviderUnavailable, providerFetch } from "./provider-fetch.ts";

const TIMEOUT_SECONDS = 10;
const CLOCK_SKEW_SECONDS = 60;

/** Rejects with ProviderUnavailable if the document is missing, or names another issuer. */
export async function discoverProvider(
  settings: Pick<ProviderRequest, "issuer" | "clientId" | "clientSecret" | "caPem">,
): Promise<oidc.Configuration> {
  const { issuer, clientId, clientSecret, caPem } = settings;
  const fetcher = providerFetch(issuer, caPem);
  const document = `${issuer.replace(/\/$/, "")}/.well-known/openid-configuration`;
  const response = await fetcher(document, {
    signal: AbortSignal.timeout(TIMEOUT_SECONDS * 1000),
  });
  const found: unknown = response.ok ? await response.json().catch(() => undefined) : undefined;
  if (!isMapping(found))
    throw new ProviderUnavailable(
      `${document} answered ${response.status} without a discovery document`,
    );
  // oidc.discovery() is avoided because it accepts every tenant of Entra ID's `common` issuer.
  if (found["issuer"] !== issuer)
    throw new ProviderUnavailable(
      `issuer mismatch: the provider reports ${JSON.stringify(found["issuer"])}, not "${issuer}"`,
    );
  const metadata = found as oidc.ServerMetadata;
  const client = { [oidc.clockTolerance]: CLOCK_SKEW_SECONDS };
  const isPublic = clientSecret === undefined;
  const config = new oidc.Configuration(
    metadata,
    clientId,
    client,
    isPublic ? oidc.None() : () => {},
  );
  config[oidc.customFetch] = isPublic
    ? fetcher
    : withClientSecret(fetcher, metadata, clientId, clientSecret);
  config.timeout = TIMEOUT_SECONDS;
  if (issuer.startsWith("http:")) oidc.allowInsecureRequests(config);
  // Checks the ID token's signature, which the library otherwise leaves to TLS.
  oidc.enableNonRepudiationChecks(config);
  return config;
}

/** Throws unless the URL is safe to open, because a browser navigates to it. */
export function checkedLoginUrl(text: string): string {
  const url = new URL(text);
  if (!isSafeUrl(url)) throw new Error("the provider's login page is not https");
  return url.href;
}
