// Explanations and suggested actions for denials that no policy made, keyed by reason code.
import type { DecisionResponse } from "#agent/api/messages/decision.ts";

type DenialMessage = Pick<DecisionResponse, "reason" | "hint">;

/** Returns the explanation and next step for a reason code. */
export function denialMessage(code: string): DenialMessage {
  const [kind = "", name] = code.split(" ", 2);
  if (name !== undefined && kind === "ext_authz_too_long")
    return {
      reason: `the body is too large for the ext_authz provider ${name}, which requires the whole body`,
      hint: "raise `maxRequestBytes` of the provider in the MeshConfig, or set `allowPartialMessage`; in an HTTPRoute, raise `forwardBody.maxSize`",
    };
  if (name !== undefined && kind.startsWith("ext_authz_"))
    return {
      reason: `the ext_authz provider ${name} ${kind === "ext_authz_denied" ? "denied it" : "gave no decision, and it does not fail open"}`,
      hint:
        kind === "ext_authz_denied"
          ? "ask the provider's operator: it received the client, the method, the path and the headers"
          : "the agent's log says why; the provider's `service`, `port` and `timeout` are in the MeshConfig, or its `backendRef` is in an HTTPRoute",
    };
  const found = namedMessage(kind, name) ?? limitMessage(code) ?? DENIAL_MESSAGES.get(code);
  if (found !== undefined) return found;
  return code.startsWith("Jwt")
    ? {
        reason: `the end user's token is not a valid JWT: ${code}`,
        hint: "check whether the client sends an opaque token or another format: it must be a signed JWT (RFC 7519)",
      }
    : {
        reason: `it was refused: ${code}`,
        hint: "see /usr/share/doc/ironmesh/docs/operations/troubleshooting.md",
      };
}

function limitMessage(code: string): DenialMessage | undefined {
  const [kind, name, bytesMax] = code.split(" ", 3);
  if (kind === "body_too_large")
    return {
      reason: `the request body exceeded the ${bytesMax} bytes that BodyLimit ${name} allows`,
      hint: "raise `maxSize` or add a rule in that BodyLimit: another one cannot lift it, and a gRPC stream counts as one body",
    };
  if (kind === "rls_limited")
    return {
      reason: `the rate limit service of RateLimit ${name} reported that the request is over a limit`,
      hint: "send fewer requests, or raise the limit in that service's configuration",
    };
  if (kind === "rls_failed")
    return {
      reason: `the rate limit service of RateLimit ${name} failed, and its provider does not fail open`,
      hint: "read the agent's log for the cause; or change `timeout` or `failOpen` in the MeshConfig",
    };
  if (kind === "quota_unavailable")
    return {
      reason: `no config server granted tokens in time for RateLimit ${name}, and its failureMode is DENY`,
      hint: "run `meshctl policy quota`, and `meshctl status --agent` on that host; or change the limit's `timeout` or `failureMode`",
    };
  return undefined;
}

function namedMessage(kind: string, name: string | undefined): DenialMessage | undefined {
  const message = PLUGIN_MESSAGES.get(kind) ?? OIDC_MESSAGES.get(kind);
  if (message === undefined || name === undefined) return undefined;
  const subject = OIDC_MESSAGES.has(kind) ? "OIDCAuthentication" : "the plug-in";
  return { ...message, reason: `${subject} ${name} ${message.reason}` };
}

const OIDC_MESSAGES: ReadonlyMap<string, DenialMessage> = new Map([
  [
    "oidc_login_required",
    {
      reason: "requires a login, and the request had no valid session",
      hint: "log in with a browser over HTTPS; behind a load balancer, set `numTrustedProxies`; for API clients, set `allowBearerTokens` or exclude their paths in `to`",
    },
  ],
  [
    "oidc_ambiguous",
    {
      reason: "matches another form of the request, which a plug-in rewrote or an app may decode",
      hint: "let `to` match both forms; if Gateways share a host, or services a port, give them one login",
    },
  ],
  [
    "oidc_login_failed",
    {
      reason: "rejected the callback of a login",
      hint: "read the agent's log; if it has no reason, the login's cookie was missing or older than 30 minutes",
    },
  ],
  [
    "oidc_unverified_email",
    {
      reason: "denied a user whose email address the provider has not verified",
      hint: "verify it at the provider; if nothing trusts the address, set `allowUnverifiedEmail`",
    },
  ],
  [
    "oidc_logout_denied",
    {
      reason: "denied a logout that no link or form of the same origin caused",
      hint: "link to the logout path from the site's own pages",
    },
  ],
  [
    "oidc_rate_limited",
    {
      reason: "received too many callbacks",
      hint: "behind a proxy, set the Workload's `numTrustedProxies`, so that each client has its own limit",
    },
  ],
  [
    "oidc_unavailable",
    {
      reason: "lacks its client secret, or its provider failed",
      hint: "`meshctl status --agent` on that host shows the reason",
    },
  ],
]);

/**
 * Keyed by the reason labels of `ironmesh_connections_refused_total` and
 * `ironmesh_mesh_refused_total`, and by JWT errors.
 */
const DENIAL_MESSAGES: ReadonlyMap<string, DenialMessage> = new Map([
  [
    "Jwt is missing",
    {
      reason: "the request lacks the token of a JWT rule with `presence: REQUIRED`",
      hint: "send the token where the rule reads it: by default, in `Authorization: Bearer TOKEN`",
    },
  ],
  [
    "Jwt is expired",
    {
      reason: "the end user's token has expired",
      hint: "the client must get a new token; also check this host's clock (`meshctl check`)",
    },
  ],
  [
    "Jwt not yet valid",
    {
      reason: "the end user's token is not valid yet (`nbf`)",
      hint: "compare the clocks of the issuer and of this host (`meshctl check`)",
    },
  ],
  [
    "Jwt issuer is not configured",
    {
      reason:
        "the issuer of the end user's token is not in any RequestAuthentication for this workload",
      hint: "compare the token's `iss` with `spec.jwtRules[].issuer` of the workload's RequestAuthentications, byte for byte",
    },
  ],
  [
    "Audiences in Jwt are not allowed",
    {
      reason: "the end user's token is for another audience",
      hint: "compare the token's `aud` with `spec.jwtRules[].audiences`, or make the client request the right audience",
    },
  ],
  [
    "Jwt verification fails",
    {
      reason: "the end user's token has an invalid signature",
      hint: "the token was changed or forged, or the issuer's keys in the RequestAuthentication belong to another issuer",
    },
  ],
  [
    "Jwks doesn't have key to match kid or alg from Jwt",
    {
      reason: "the issuer publishes no key that matches the end user's token",
      hint: "compare the `kid` and `alg` of the token's header with the issuer's key set; algorithms with a shared secret (HS256) are not accepted",
    },
  ],
  [
    "Jwt header [alg] is not supported",
    {
      reason: "the end user's token uses an unsupported signature algorithm",
      hint: "have the issuer sign with RS, PS, ES or EdDSA; `none`, shared secrets (HS256) and `crit` are not accepted",
    },
  ],
  [
    "Jwt has more claims than fit into the configured headers",
    {
      reason: "the claims of the end user's token are too large for the configured output headers",
      hint: "name fewer claims in `outputClaimToHeaders`, or leave out `outputPayloadToHeader`",
    },
  ],
  [
    "more than 8 tokens in one request",
    {
      reason: "the request has more than 8 tokens, and each would have to be valid",
      hint: "check whether the client repeats a header, cookie or parameter that `spec.jwtRules[]` reads",
    },
  ],
  [
    "Jwks remote fetch is failed",
    {
      reason: "the issuer's keys could not be fetched, so its tokens cannot be verified",
      hint: "`meshctl status --agent` on the destination host shows why; or write the keys into the RequestAuthentication (`jwks`)",
    },
  ],
  [
    "no_snapshot",
    {
      reason: "the agent had no configuration yet",
      hint: "`meshctl status --agent` on that host shows whether it reaches its server",
    },
  ],
  [
    "connection_limit",
    {
      reason: "the agent reached its connection limit, and this client had the most connections",
      hint: "the agent logs the client once a minute; check it for a connection leak, or raise `--connections-max`",
    },
  ],
  [
    "not_declared",
    {
      reason: "no Workload of the host declares that port",
      hint: "declare it in the Workload's `services`; `meshctl get workloads` lists the Workloads. For an ambient pod, check the passthrough entries (/usr/share/doc/ironmesh/docs/reference/istio.md#other-ports-of-the-host). For a partner, check the exports in `meshctl cluster partner list`",
    },
  ],
  [
    "not_ready",
    {
      reason:
        "the service's readiness probe does not pass on that host, which the client did not know yet",
      hint: "the client's agent tries another endpoint; the log of the destination's agent shows why the probe fails",
    },
  ],
  [
    "tunnels_by_gateway",
    {
      reason:
        "HBONE is not accepted through a cross-network gateway, because its tunnels could reach ports that the gateway does not expose",
      hint: "connect from that network through an agent, which names the destination port",
    },
  ],
  [
    "tls_changed",
    {
      reason:
        "the port's TLS settings or client certificate requirements changed while the connection was open",
      hint: "connect again",
    },
  ],
  [
    "tls_by_mesh",
    {
      reason:
        "the agent terminates TLS on that port, and this client is a pod, or connected by service name from the same host",
      hint: "have programs on the same host connect to the host's own address, or terminate TLS in the app: see `ingress[].tls` of the Sidecar",
    },
  ],
  [
    "declared_http",
    {
      reason: "the port was declared HTTP while the connection was open as opaque TCP",
      hint: "connect again; if the app does not speak HTTP, declare its port TCP",
    },
  ],
  [
    "no_service",
    {
      reason: "no service has that virtual address",
      hint: "if the service was deleted, clients must resolve its name again; or a Sidecar with REGISTRY_ONLY hides it from this client",
    },
  ],
  [
    "no_route",
    {
      reason: "no route matches the connection's destination",
      hint: "`meshctl config routes` on the client's host lists the routes, for TLS by server name; with outboundPolicy registry_only, external hosts need a ServiceEntry",
    },
  ],
  [
    "not_tls",
    {
      reason:
        "the port routes or authorizes by TLS server name (SNI), and the client did not send a valid ClientHello",
      hint: "check that the client uses TLS on this port; for any other protocol, declare the port TCP",
    },
  ],
  [
    "hello_timeout",
    {
      reason:
        "the port routes or authorizes by TLS server name (SNI), and the client's ClientHello timed out",
      hint: "such a port cannot carry a server-first protocol: declare it TCP",
    },
  ],
  [
    "no_healthy_upstream",
    {
      reason: "no healthy endpoint was available",
      hint: "`meshctl config endpoints` on the client's host, and `meshctl host members`",
    },
  ],
  [
    "overflow",
    {
      reason: "the DestinationRule's connection limit was reached",
      hint: "raise connectionPool.tcp.maxConnections, or find the clients that hold the connections",
    },
  ],
  [
    "registry_only",
    {
      reason: "outboundPolicy is registry_only, and the requested host is not in the mesh",
      hint: "apply a ServiceEntry for it",
    },
  ],
  [
    "untrusted_issuer",
    {
      reason: "the client's certificate was issued by another CA",
      hint: "if its host has not joined this mesh, run `meshctl join` there with a token from this server; if it is a partner's, compare the roots in `meshctl cluster partner list` on both sides",
    },
  ],
  [
    "no_identity",
    {
      reason: "the client may belong to a Workload that is closed, or that this host cannot match",
      hint: "`meshctl status --agent` names the missing user, slice or helper, and `meshctl status` a missing grant",
    },
  ],
  [
    "revoked",
    {
      reason: "the client's certificate is revoked",
      hint: "`meshctl ca revocations` shows why; if the host is trusted, join it or grant the account again",
    },
  ],
  [
    "expired",
    {
      reason: "the client's certificate has expired, or is not valid yet",
      hint: "`meshctl check` on the client's host tests its clock and its connection to the config server; then run `meshctl host renew` there. For a partner's client, ask the partner's operator",
    },
  ],
  [
    "no_certificate",
    {
      reason: "the client presented no certificate at the mesh port",
      hint: "the client is not a mesh agent: other hosts must connect to the app's own port, where PeerAuthentication applies",
    },
  ],
  [
    "certificate_unavailable",
    {
      reason: "the agent cannot read the certificate, key or CAs of this port",
      hint: "`meshctl check` on this host, or the agent's log, names the file",
    },
  ],
  [
    "certificate_expired",
    {
      reason: "the certificate of this port has expired",
      hint: "replace it with `meshctl resource secret create`, or in its files",
    },
  ],
  [
    "rejected_by_client",
    {
      reason: "the client did not accept the certificate of this port",
      hint: "check its names and dates with `meshctl status --gateways`, and that the client trusts its issuer",
    },
  ],
  [
    "not_spiffe",
    {
      reason: "the client's certificate has no SPIFFE ID, or several",
      hint: "the mesh's CA did not issue this certificate: check its issuer. A partner's client needs one SPIFFE ID with a path",
    },
  ],
  [
    "wrong_trust_domain",
    {
      reason: "the client's certificate is for another trust domain",
      hint: "another CA under the mesh's root issued it: give the client an identity in this mesh's trust domain. For a partner's client, check `trustDomain` in the partner's TrustDomain",
    },
  ],
  [
    "not_endorsed",
    {
      reason:
        "the client claims to be an agent or a server, but no config server issued its certificate",
      hint: "another CA under the mesh's root issued it: find out who requested that certificate",
    },
  ],
  [
    "untrusted_namespace",
    {
      reason:
        "another CA under the mesh's root issued the client's identity, and no KubernetesCluster trusts its namespace",
      hint: "if it is a pod of your cluster, add its namespace with `meshctl cluster connect`, or to `trustedNamespaces`",
    },
  ],
  [
    "no_server_name",
    {
      reason: "the client sent no server name (SNI)",
      hint: "the client is not a mesh agent, or it is a port scan",
    },
  ],
  [
    "overloaded",
    {
      reason:
        "too many TLS handshakes on this host: the connection waited 2 s in the queue, or its address had the most handshakes in progress",
      hint: "check whether that address leaves handshakes unfinished; otherwise give the agent more threads (`meshctl agent --workers`), or have clients reuse connections",
    },
  ],
  [
    "authority_invalid",
    {
      reason: "an HBONE peer requested a destination that is not an IP address and port",
      hint: "dial the workload's address and port: the client must resolve names itself",
    },
  ],
  [
    "identity_mismatch",
    {
      reason: "an HBONE peer requested a port of another identity than the one that it verified",
      hint: "set `export: true` on the port's service (/usr/share/doc/ironmesh/docs/tasks/istio-calls.md#call-vms-from-pods), or have the peer send the port's server name as SNI",
    },
  ],
  [
    "unknown_server_name",
    {
      reason: "the client requested a workload or port that this host does not serve",
      hint: "if the Workload was moved or changed, check with `meshctl status` that the client's agent has the latest configuration; for a partner's client, check in `meshctl cluster partner list` that it is connected and the service exported",
    },
  ],
  [
    "no_alpn",
    {
      reason: "the client offered no mesh protocol (ALPN)",
      hint: "the client is not a mesh agent, or its version uses an incompatible protocol",
    },
  ],
  [
    "tls_error",
    {
      reason: "the TLS handshake failed",
      hint: "check the log of the client's agent; the mesh supports only TLS 1.3. An ambient pod must call a host with several exported identities by a service's name",
    },
  ],
  [
    "direct_to_listener",
    {
      reason:
        "a client connected directly to one of the agent's listeners: a loop, or an attempt to use a workload's identity",
      hint: "dial the service by its name; the agent's own ports (/usr/share/doc/ironmesh/docs/operations/ports.md) serve redirected connections only",
    },
  ],
]);

const STREAM_THE_BODY =
  "a plug-in can buffer 1 MiB: let it read the body in chunks, or skip large bodies";

/** By the reply's details. Each reason follows the plug-in's name. */
const PLUGIN_MESSAGES = new Map<string, DenialMessage>(
  Object.entries({
    plugin_response: {
      reason: "answered the request itself",
      hint: "run `meshctl resource plugin test` with such a request, to see the plug-in's reply and logs",
    },
    plugin_failed: {
      reason: "failed or could not run, and it does not fail open",
      hint: "the agent's log says why; correct the plug-in, or delete its resource",
    },
    plugin_invalid_message: {
      reason: "produced an invalid request or response",
      hint: "the agent's log names an invalid header; to resize a streamed body, remove content-length first",
    },
    plugin_request_too_large: {
      reason: "needs the whole request body, which is too large",
      hint: STREAM_THE_BODY,
    },
    plugin_response_too_large: {
      reason: "needs the whole response body, which is too large",
      hint: STREAM_THE_BODY,
    },
  }),
);
