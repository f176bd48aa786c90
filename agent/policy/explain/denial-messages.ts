// Explanations and suggested actions for denials that no policy made, keyed by reason code.
import type { DecisionResponse } from "../../api/session/decisions.ts";

type DenialMessage = Pick<DecisionResponse, "reason" | "next">;

/** Returns the explanation and next step for a reason code. */
export function denialMessage(code: string): DenialMessage {
  const [kind = "", name] = code.split(" ", 2);
  if (name !== undefined && kind === "ext_authz_too_long")
    return {
      reason: `the ext_authz provider ${name} wants to see the whole body, and takes none of this length`,
      next: "raise `maxRequestBytes` of the provider in the MeshConfig, or set `allowPartialMessage`",
    };
  if (name !== undefined && kind.startsWith("ext_authz_"))
    return {
      reason: `the ext_authz provider ${name} ${kind === "ext_authz_denied" ? "denied it" : "did not decide about it, and it does not fail open"}`,
      next:
        kind === "ext_authz_denied"
          ? "ask whoever runs that authority: it saw the caller, the method, the path and the headers"
          : "the agent's log says why; the provider's `service`, `port` and `timeout` are in the MeshConfig",
    };
  const found = DENIAL_MESSAGES.get(code);
  if (found !== undefined) return found;
  return code.startsWith("Jwt")
    ? {
        reason: `the token of its end user is no valid JWT: ${code}`,
        next: "does the client send an opaque token, or one of another kind? it must be a signed JWT (RFC 7519)",
      }
    : {
        reason: `it was refused: ${code}`,
        next: "see /usr/share/doc/ironmesh/docs/operations/troubleshooting.md",
      };
}

/**
 * Keyed by the reason labels of `ironmesh_connections_refused_total` and
 * `ironmesh_mesh_refused_total`, and by JWT errors.
 */
const DENIAL_MESSAGES: ReadonlyMap<string, DenialMessage> = new Map([
  [
    "Jwt is expired",
    {
      reason: "the token of its end user has expired",
      next: "the client must get a new token; is the clock of this host right (`meshctl check`)?",
    },
  ],
  [
    "Jwt not yet valid",
    {
      reason: "the token of its end user is not valid yet (`nbf`)",
      next: "compare the clocks of the issuer and of this host (`meshctl check`)",
    },
  ],
  [
    "Jwt issuer is not configured",
    {
      reason:
        "the token of its end user comes from an issuer that no RequestAuthentication names here",
      next: "compare the token's `iss` with `spec.jwtRules[].issuer` of those that hold for the workload, byte for byte",
    },
  ],
  [
    "Audiences in Jwt are not allowed",
    {
      reason: "the token of its end user is for somebody else",
      next: "compare the token's `aud` with `spec.jwtRules[].audiences`, or let the client ask for the right audience",
    },
  ],
  [
    "Jwt verification fails",
    {
      reason: "the signature of its end user's token is wrong",
      next: "the token was changed or forged, or the issuer's keys in the RequestAuthentication belong to another issuer",
    },
  ],
  [
    "Jwks doesn't have key to match kid or alg from Jwt",
    {
      reason:
        "the issuer of its end user's token publishes no key by which the token could be signed",
      next: "compare the `kid` and `alg` of the token's header with the issuer's key set; algorithms with a shared secret (HS256) are not accepted",
    },
  ],
  [
    "Jwt header [alg] is not supported",
    {
      reason: "the token of its end user is signed in a way that is not accepted",
      next: "let the issuer sign by RS, PS, ES or EdDSA; never `none`, nor a shared secret (HS256), nor with `crit`",
    },
  ],
  [
    "Jwt has more claims than fit into the headers that are asked for",
    {
      reason: "the claims of its end user's token are too long for the headers that the app wants",
      next: "name fewer claims in `outputClaimToHeaders`, or leave out `outputPayloadToHeader`",
    },
  ],
  [
    "more than 8 tokens in one request",
    {
      reason: "it brought more than 8 tokens, and each would have to be valid",
      next: "does the client repeat a header, a cookie or a parameter that `spec.jwtRules[]` looks at?",
    },
  ],
  [
    "Jwks remote fetch is failed",
    {
      reason: "the issuer's keys could not be fetched, so its tokens cannot be verified",
      next: "`meshctl status --agent` on the called host says why; or write the keys into the RequestAuthentication (`jwks`)",
    },
  ],
  [
    "no_snapshot",
    {
      reason: "the agent had no configuration yet",
      next: "`meshctl status --agent` there says whether it reaches its server",
    },
  ],
  [
    "connection_limit",
    {
      reason: "the agent had all the connections it may have, and this caller held most of them",
      next: "the agent's log names the caller once a minute; does it leak connections? otherwise raise `--connections-max`",
    },
  ],
  [
    "not_declared",
    {
      reason: "no Workload of the host declares that port",
      next: "declare it in the Workload's `services`; `meshctl get workloads` shows what there is",
    },
  ],
  [
    "tunnels_by_gateway",
    {
      reason:
        "it came by a gateway between networks and spoke HBONE, whose tunnels would reach ports that the gateway does not expose",
      next: "let an agent call from that network: it names the port that it wants",
    },
  ],
  [
    "tls_changed",
    {
      reason:
        "the port's TLS, or what it asks of callers' certificates, was changed while the connection was open",
      next: "connect again",
    },
  ],
  [
    "tls_by_mesh",
    {
      reason:
        "the agent ends the TLS of that port's callers, and this one came by the service's name from the same host",
      next: "let programs of the same host call the host's own address, or end TLS in the app: see `ingress[].tls` of the Sidecar",
    },
  ],
  [
    "declared_http",
    {
      reason:
        "the port was declared HTTP while the connection was open, and what was said on it was carried unread",
      next: "connect again; if the app does not speak HTTP, declare its port TCP",
    },
  ],
  [
    "no_service",
    {
      reason: "no service has that virtual address",
      next: "was the service deleted? callers must look its name up again; or a Sidecar with REGISTRY_ONLY does not let this caller see it",
    },
  ],
  [
    "no_route",
    {
      reason: "no route leads to where the connection was going",
      next: "`meshctl config routes` on the caller's host shows which there are, of TLS by server name; with outboundPolicy registry_only what is outside needs a ServiceEntry",
    },
  ],
  [
    "not_tls",
    {
      reason:
        "its port is routed or admitted by the server name of TLS, and the client began with something else, or with no ClientHello that a strict reader takes",
      next: "does the client speak TLS there? if the port is for something else, declare it TCP",
    },
  ],
  [
    "hello_timeout",
    {
      reason:
        "its port is routed or admitted by the server name of TLS, and the client's ClientHello did not come in time",
      next: "a protocol in which the server speaks first cannot be on such a port: declare it TCP",
    },
  ],
  [
    "no_healthy_upstream",
    {
      reason: "no endpoint was left to go to",
      next: "`meshctl config endpoints` on the caller's host, and `meshctl members`",
    },
  ],
  [
    "overflow",
    {
      reason: "the DestinationRule's limit of connections was reached",
      next: "raise connectionPool.tcp.maxConnections, or look who holds them",
    },
  ],
  [
    "registry_only",
    {
      reason: "outboundPolicy is registry_only, and the host that was asked for is not in the mesh",
      next: "apply a ServiceEntry for it",
    },
  ],
  [
    "untrusted_issuer",
    {
      reason: "the caller's certificate is of another CA",
      next: "has its host joined this mesh? `meshctl join` there with a token of this server",
    },
  ],
  [
    "expired",
    {
      reason: "the caller's certificate has expired, or is not valid yet",
      next: "`meshctl check` on the caller's host: is its clock right, does it reach the config server? `meshctl renew` there",
    },
  ],
  [
    "no_certificate",
    {
      reason: "the caller showed no certificate at the mesh port",
      next: "it is no agent of the mesh: other hosts call the app's own port, where PeerAuthentication decides",
    },
  ],
  [
    "not_spiffe",
    {
      reason: "the caller's certificate names no SPIFFE ID, or several",
      next: "it is none that the mesh's CA has issued: look who made it",
    },
  ],
  [
    "no_server_name",
    { reason: "the caller named no server", next: "it is no agent of the mesh, or a port scan" },
  ],
  [
    "overloaded",
    {
      reason:
        "more new connections came than this host makes handshakes: it waited 2 s for its turn, or its address had the most under way",
      next: "does that address begin handshakes and never finish them? otherwise give the agent more threads (`meshctl agent --workers`), or let callers keep their connections",
    },
  ],
  [
    "ambiguous_identity",
    {
      reason:
        "a peer of HBONE named no server, and the workloads of this host have more identities than one: none could be shown to it",
      next: "let it send the server name of the workload's port as SNI (/usr/share/doc/ironmesh/docs/tasks/traffic.md, HBONE), or give the workload a host, or an account, of its own",
    },
  ],
  [
    "authority_invalid",
    {
      reason: "a peer of HBONE asked for something else than an IP address and port",
      next: "dial the workload's address and port: names are resolved where the caller is",
    },
  ],
  [
    "identity_mismatch",
    {
      reason: "a peer of HBONE asked, speaking with one workload, for the port of another",
      next: "dial that one by a connection of its own, with its server name as SNI (/usr/share/doc/ironmesh/docs/tasks/traffic.md, HBONE)",
    },
  ],
  [
    "unknown_server_name",
    {
      reason: "the caller asked for a workload or port that this host does not serve",
      next: "was the Workload moved or changed? `meshctl status`: does the caller's agent run the newest version?",
    },
  ],
  [
    "no_alpn",
    {
      reason: "the caller offered no protocol of the mesh",
      next: "it is no agent of the mesh, or of a version that speaks another wire",
    },
  ],
  [
    "tls_error",
    {
      reason: "the TLS handshake failed",
      next: "what does the caller's agent log? the mesh speaks TLS 1.3 only",
    },
  ],
  [
    "direct_to_listener",
    {
      reason:
        "a listener of the agent itself was dialled: a loop, or an attempt to borrow a workload's identity",
      next: "dial the service by its name; the agent's own ports (/usr/share/doc/ironmesh/docs/operations/ports.md) serve redirected connections only",
    },
  ],
]);
