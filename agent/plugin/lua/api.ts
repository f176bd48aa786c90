// Envoy 1.40's Lua API and LuaJIT's library, as one table. The interpreter builds its objects from it,
// script-check.ts finds the gaps that a script uses, and test/differential/plugins/api.test.ts
// compares each entry with Envoy.

import type { TlsDetails } from "#agent/base/net/tls-settings.ts";
import { ONLY_WORKLOAD_VARIABLES } from "#agent/contracts/filters/plugin-variables.ts";
import type { AttributeName } from "#agent/plugin/attributes.ts";
import type { PropertyValue } from "#agent/plugin/plugin.ts";

export const UNSUPPORTED = "is not available in Ironmesh";

type Attributes = { property(name: AttributeName): PropertyValue | undefined };

/**
 * A function that does not work as in Envoy.
 * - `unavailable` raises an error. If the script does not catch it, the request fails.
 * - `nil` acts as in an Envoy without files and environment, so the script must test its result.
 * - `different` is harmless.
 */
export interface Gap {
  readonly is: "unavailable" | "nil" | "different";
  readonly advice: string;
}

/** The interpreter defines a `built_in` entry. A `value` is a method without arguments. */
export type ApiEntry =
  | Gap
  | { readonly is: "built_in" }
  | { readonly is: "value"; read(request: Attributes): PropertyValue | undefined };

type Members = Readonly<Record<string, ApiEntry>>;

const each = (names: string, entry: ApiEntry): Members =>
  Object.fromEntries(names.split(/\s+/).map((name) => [name, entry]));
const builtIn = (names: string) => each(names, { is: "built_in" });
const unavailable = (names: string, advice = "remove the call") =>
  each(names, { is: "unavailable", advice });
const value = (read: (request: Attributes) => PropertyValue | undefined): ApiEntry => ({
  is: "value",
  read,
});
const attribute = (name: AttributeName, absent: PropertyValue = "") =>
  value((request) => request.property(name) ?? absent);
const tlsOf = (request: Attributes) => (request.property("lua.tls") ?? {}) as Partial<TlsDetails>;
const tls = (read: (details: Partial<TlsDetails>) => PropertyValue | undefined) =>
  value((request) => read(tlsOf(request)) ?? "");
const uris = (side: "peer" | "local") =>
  value(
    (request) =>
      tlsOf(request)[side]?.uris ?? [request.property(`connection.uri_san_${side}_certificate`)],
  );

/** IANA's numbers of the runtime's cipher suites. */
const CIPHER_IDS: Readonly<Record<string, string>> = {
  TLS_AES_128_GCM_SHA256: "0x1301",
  TLS_AES_256_GCM_SHA384: "0x1302",
  TLS_CHACHA20_POLY1305_SHA256: "0x1303",
  "ECDHE-ECDSA-AES128-GCM-SHA256": "0xc02b",
  "ECDHE-ECDSA-AES256-GCM-SHA384": "0xc02c",
  "ECDHE-RSA-AES128-GCM-SHA256": "0xc02f",
  "ECDHE-RSA-AES256-GCM-SHA384": "0xc030",
  "ECDHE-RSA-CHACHA20-POLY1305": "0xcca8",
  "ECDHE-ECDSA-CHACHA20-POLY1305": "0xcca9",
  "ECDHE-ECDSA-AES128-SHA": "0xc009",
  "ECDHE-ECDSA-AES256-SHA": "0xc00a",
  "ECDHE-RSA-AES128-SHA": "0xc013",
  "ECDHE-RSA-AES256-SHA": "0xc014",
  "AES128-GCM-SHA256": "0x009c",
  "AES256-GCM-SHA384": "0x009d",
  "AES128-SHA": "0x002f",
  "AES256-SHA": "0x0035",
};

/** Every object also has these. */
export const LOG_METHODS = builtIn("logTrace logDebug logInfo logWarn logErr logCritical");

/** By the names of Envoy's classes. */
export const LUA_OBJECTS: Readonly<Record<string, Members>> = {
  StreamHandle: {
    ...builtIn(`headers requestHeaders body bodyChunks trailers respond httpCall streamInfo connection
      connectionStreamInfo metadata filterContext route virtualHost clearRouteCache stats timestamp
      timestampString base64Escape base64Decode importPublicKey verifySignature`),
    ...unavailable(
      "setUpstreamOverrideHost",
      "set a header, and route by it to a subset or hash it in a DestinationRule",
    ),
  },
  HeaderMap: {
    ...builtIn("get getAtIndex getNumValues add replace remove"),
    setHttp1ReasonPhrase: { is: "different", advice: "it has no effect, so remove the call" },
  },
  Buffer: builtIn("length getBytes setBytes"),
  StreamInfo: {
    ...builtIn("downstreamSslConnection dynamicMetadata dynamicTypedMetadata filterState"),
    protocol: attribute("request.protocol"),
    routeName: attribute("xds.route_name"),
    virtualClusterName: value(() => ""),
    requestedServerName: attribute("connection.requested_server_name"),
    downstreamLocalAddress: attribute("destination.address"),
    downstreamDirectLocalAddress: attribute("destination.address"),
    downstreamRemoteAddress: attribute("source.address"),
    downstreamDirectRemoteAddress: value(
      (request) =>
        request.property("lua.direct_source_address") ?? request.property("source.address") ?? "",
    ),
    ...unavailable("drainConnectionUponCompletion"),
  },
  Connection: builtIn("ssl"),
  SslConnection: {
    ...builtIn("parsedSubjectPeerCertificate"),
    peerCertificatePresented: attribute("connection.mtls", false),
    peerCertificateValidated: attribute("connection.peer_certificate_valid", false),
    tlsVersion: attribute("connection.tls_version"),
    subjectPeerCertificate: attribute("connection.subject_peer_certificate"),
    subjectLocalCertificate: attribute("connection.subject_local_certificate"),
    sha256PeerCertificateDigest: attribute("connection.sha256_peer_certificate_digest"),
    uriSanPeerCertificate: uris("peer"),
    uriSanLocalCertificate: uris("local"),
    dnsSansPeerCertificate: tls(({ peer }) => peer?.dnsNames ?? []),
    dnsSansLocalCertificate: tls(({ local }) => local?.dnsNames ?? []),
    oidsPeerCertificate: tls(({ peer }) => peer?.extensionOids ?? []),
    oidsLocalCertificate: tls(({ local }) => local?.extensionOids ?? []),
    issuerPeerCertificate: tls(({ peer }) => peer?.issuer),
    serialNumberPeerCertificate: tls(({ peer }) => peer?.serial),
    serialNumberPeerCertificateIssuer: tls(({ issuer }) => issuer?.serial),
    sha256PeerCertificateIssuerDigest: tls(({ issuer }) => issuer?.sha256),
    validFromPeerCertificate: tls(({ peer }) => (peer?.fromMs ?? 0) / 1_000),
    expirationPeerCertificate: tls(({ peer }) => (peer?.untilMs ?? 0) / 1_000),
    urlEncodedPemEncodedPeerCertificate: tls(({ peer }) => encodeURIComponent(peer?.pem ?? "")),
    urlEncodedPemEncodedPeerCertificateChain: tls(({ chainPem = "" }) =>
      encodeURIComponent(chainPem),
    ),
    ciphersuiteString: tls(({ cipher }) => cipher),
    ciphersuiteId: tls(({ cipher = "" }) => CIPHER_IDS[cipher] ?? "0xffff"),
    sessionId: { is: "different", advice: "it is always empty, so identify no client by it" },
  },
  ParsedX509Name: {
    commonName: tls(({ peer }) => peer?.commonNames[0]),
    organizationName: tls(({ peer }) => peer?.organizations ?? []),
  },
  DynamicMetadataMap: builtIn("get set"),
  FilterState: builtIn("get set"),
  ConnectionStreamInfo: builtIn("dynamicMetadata dynamicTypedMetadata"),
  ConnectionDynamicMetadataMap: builtIn("get"),
  MetadataMap: builtIn("get"),
  Route: builtIn("metadata"),
  VirtualHost: builtIn("metadata"),
  PublicKey: builtIn("get"),
  StatsScope: builtIn("counter gauge histogram"),
  Counter: builtIn("inc add value"),
  Gauge: builtIn("inc dec add sub set value"),
  Histogram: builtIn("recordValue"),
};

const NO_FILES = "plug-ins have no files, so write the content in the script";
const NO_PROGRAMS = "plug-ins run no programs, so call a service with httpCall";

export const LUA_LIBRARIES: Readonly<Record<string, Members>> = {
  _G: {
    ...builtIn(`EnvoyTimestampResolution _G _VERSION assert bit collectgarbage coroutine debug error
      gcinfo getfenv getmetatable io ipairs jit load loadstring math next os package pairs pcall print
      rawequal rawget rawlen rawset require select setfenv setmetatable string table tonumber tostring
      type unpack xpcall`),
    loadfile: { is: "nil", advice: NO_FILES },
    ...unavailable("dofile", NO_FILES),
    ...unavailable("module newproxy", "use a table"),
  },
  os: {
    ...builtIn("clock date difftime setlocale time"),
    getenv: { is: "nil", advice: `${ONLY_WORKLOAD_VARIABLES}, so write the value in the script` },
    ...unavailable("execute", NO_PROGRAMS),
    ...unavailable("exit remove rename tmpname"),
  },
  io: {
    ...builtIn("flush stderr stdout write"),
    open: { is: "nil", advice: NO_FILES },
    ...unavailable("popen", NO_PROGRAMS),
    ...unavailable("close input lines output read stdin tmpfile type", NO_FILES),
  },
  package: {
    ...builtIn("config cpath loaded path preload"),
    ...unavailable("loaders loadlib searchers searchpath seeall", NO_FILES),
  },
  debug: {
    ...builtIn("getinfo getmetatable traceback"),
    ...unavailable(`debug getfenv gethook getlocal getregistry getupvalue getuservalue
      setfenv sethook setlocal setmetatable setupvalue setuservalue upvalueid upvaluejoin`),
  },
  jit: {
    ...builtIn("flush off on os status version version_num"),
    ...unavailable("arch attach opt security"),
  },
  string: {
    ...builtIn("byte char find format gmatch gsub len lower match rep reverse sub upper"),
    ...unavailable("dump"),
  },
  table: builtIn("concat foreach foreachi getn insert maxn move pack remove sort unpack"),
  coroutine: builtIn("create isyieldable resume running status wrap yield"),
  bit: builtIn("arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex"),
  math: builtIn(`abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10
    max min modf pi pow rad random randomseed sin sinh sqrt tan tanh`),
};
