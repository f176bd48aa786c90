// Sends the client secret in the form that the provider accepts (RFC 6749 2.3.1). A discovery document
// lists the methods of all clients, but a client may be limited to one of them.
import * as oidc from "openid-client";
import { isMapping } from "#agent/api/schema/document.ts";

/** Keycloak reports a wrong secret as `unauthorized_client`, and Auth0 as 401 with `access_denied`. */
export const isClientRejected = (status: number, error: unknown): boolean =>
  error === "invalid_client" ||
  error === "unauthorized_client" ||
  (status === 401 && error !== "invalid_grant");

/**
 * Adds the secret to each form that `fetcher` posts. If the provider rejects the client, which spends no
 * code or token, it tries the other method, and remembers the one that worked.
 */
export function withClientSecret(
  fetcher: oidc.CustomFetch,
  metadata: oidc.ServerMetadata,
  clientId: string,
  secret: string,
): oidc.CustomFetch {
  const [post, basic] = [oidc.ClientSecretPost(secret), oidc.ClientSecretBasic(secret)];
  // Basic is the default (OpenID Connect Discovery 3), but providers disagree about its encoding.
  let preferred = metadata.token_endpoint_auth_methods_supported?.includes("client_secret_post")
    ? post
    : basic;
  return async (url, options) => {
    const form = options.body;
    if (!(form instanceof URLSearchParams)) return fetcher(url, options);
    const send = async (method: oidc.ClientAuth) => {
      const [body, headers] = [new URLSearchParams(form), new Headers(options.headers)];
      await method(metadata, { client_id: clientId }, body, headers);
      return fetcher(url, { ...options, body, headers: Object.fromEntries(headers) });
    };
    const other = preferred === post ? basic : post;
    const first = await send(preferred);
    if (!(await rejectsClient(first))) return first;
    const second = await send(other);
    if (second.ok) preferred = other;
    // A provider without the other method calls the request malformed, which would hide a wrong secret.
    return (await errorOf(second)) === "invalid_request" ? first : second;
  };
}

const rejectsClient = async (response: Response): Promise<boolean> =>
  isClientRejected(response.status, await errorOf(response));

async function errorOf(response: Response): Promise<unknown> {
  const body: unknown = response.ok
    ? undefined
    : await response
        .clone()
        .json()
        .catch(() => undefined);
  return isMapping(body) ? body["error"] : undefined;
}
