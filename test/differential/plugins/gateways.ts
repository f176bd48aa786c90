// Our gateway and the real Envoy, with the same plug-in, certificates, JWT rule, external authorizer
// and app. Both use mutual TLS towards the app, so that every attribute has a value.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import {
  createServer as createHttp2Server,
  type IncomingHttpHeaders,
  type ServerHttp2Stream,
} from "node:http2";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { connect, createServer as createTlsServer } from "node:tls";
import { fromJson, toBinary } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { StructSchema } from "@bufbuild/protobuf/wkt";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { dial } from "#test/differential/client.ts";
import { Envoy } from "#test/differential/envoy.ts";
import {
  any,
  connectionManager,
  type Json,
  jwtFilter,
  luaFilter,
  staticCluster,
  typed,
  wasmFilter,
} from "#test/differential/envoy-config.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

const VALUES = { name: "zoë", level: 2.5, admin: true, groups: ["a", "b"], org: { unit: "c" } };
const CLUSTER = "outbound|80||app.test";
/** The cluster of `grpcService`. */
export const PEER_CLUSTER = "outbound|80||peer.test";

export interface Gateways extends Disposable {
  /** Sends HTTP/1.1 to our gateway and to Envoy, and returns the two bodies. */
  send(fields: string, options: { isKnown: boolean; body?: string }): Promise<string[]>;
}

interface Setup {
  readonly directory: string;
  readonly ports: Readonly<Record<"gateway" | "app" | "authorizer" | "peer", number>>;
  readonly jwtRules: readonly Json[];
  readonly plugin: Json;
}

/** `code` is a script or a module. A client that `isKnown` has a certificate and a token. */
export async function startGateways(
  code: string | Uint8Array,
  responseFields = "",
  grpcService?: (stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => void,
): Promise<Gateways> {
  using stack = new DisposableStack();
  const gateway = stack.adopt(await RealGateway.start(), (started) => started.stop());
  const { directory, plane } = gateway;
  const [root, , client, ofApp] = ["ca", "edge", "client", "app"].map((name) =>
    issue(directory, name),
  );
  const app = createTlsServer({ ...ofApp, ca: root?.cert, requestCert: true }, (socket) =>
    socket
      .on("error", () => socket.destroy())
      .on("data", (bytes) => {
        if (bytes.includes("0\r\n\r\n"))
          socket.write(`HTTP/1.1 200 OK\r\n${responseFields}content-length: 5\r\n\r\nhello`);
      }),
  );
  const listen = async (server: Server): Promise<number> => {
    await once(server.listen(0, "127.0.0.1"), "listening");
    stack.defer(() => void server.close());
    return (server.address() as AddressInfo).port;
  };
  const placeholder = createServer();
  const ports = {
    gateway: await listen(placeholder),
    app: await listen(app),
    authorizer: await listen(authorizer()),
    peer: await listen(createHttp2Server().on("stream", grpcService ?? (() => {}))),
  };
  await once(placeholder.close(), "close");
  const signer = await Signer.make("ES256");
  const token = await signer.sign({ iss: "login", sub: "ada", scope: "x y", ...VALUES });
  writeFileSync(`${directory}/code.wasm`, code);
  const wasm = { url: `file://${directory}/code.wasm`, sha256: Bun.SHA256.hash(code, "hex") };
  const plugin = typeof code === "string" ? { lua: { inlineCode: code } } : { wasm };
  const setup = {
    directory,
    ports,
    plugin,
    jwtRules: [{ issuer: "login", jwks: keySetOf(signer) }],
  };
  installPlugins(
    plane,
    await sandboxRuntime(plane.deps.wheel, typeof code === "string" ? [] : [code]),
  );
  gateway.use(resourcesOf(setup));
  const envoy = stack.use(await startEnvoy(setup));
  const running = stack.move();
  return {
    async send(fields, { isKnown, body = "" }) {
      const credentials = isKnown ? `authorization: Bearer ${token}\r\n` : "";
      const request = `POST /a?b=c HTTP/1.1\r\nhost: edge.test\r\nconnection: close\r\n${credentials}${fields}\r\n${body}`;
      const sockets = [
        await dial(ports.gateway),
        await envoy.connect("edge", "127.0.0.1", "127.0.0.1", ports.gateway),
      ];
      return Promise.all(sockets.map((socket) => exchange(socket, isKnown ? client : {}, request)));
    },
    [Symbol.dispose]() {
      running.dispose();
      if (gateway.bugs.length > 0) throw gateway.bugs[0];
    },
  };
}

async function exchange(
  socket: Socket,
  credentials: object | undefined,
  request: string,
): Promise<string> {
  const tls = connect({
    socket,
    servername: "edge.test",
    rejectUnauthorized: false,
    ...credentials,
  });
  tls.write(request);
  let text = "";
  for await (const bytes of tls) text += bytes.toString("latin1");
  if (!text.startsWith("HTTP/1.1 200")) throw new Error(`the request failed: ${text}`);
  return text.slice(text.indexOf("\r\n\r\n") + 4);
}

/** Writes a credential, which the credential `ca` signs. */
function issue(directory: string, name: string) {
  const cwd = `${directory}/${name}`;
  mkdirSync(cwd);
  const command = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt
    -subj /O=Shop,Inc/O=Sales/CN=${name} -addext subjectAltName=DNS:${name}.test,DNS:b.test,URI:urn:${name},URI:urn:b
    ${name === "ca" ? "" : "-CA ../ca/tls.crt -CAkey ../ca/tls.key -addext basicConstraints=CA:FALSE"}`;
  execFileSync("openssl", command.trim().split(/\s+/), { cwd, stdio: "pipe" });
  const ca = readFileSync(`${directory}/ca/tls.crt`);
  writeFileSync(`${cwd}/ca.crt`, ca);
  return { cert: readFileSync(`${cwd}/tls.crt`), key: readFileSync(`${cwd}/tls.key`) };
}

/** Allows every request, with VALUES as its dynamic metadata. */
function authorizer(): Server {
  const writer = new BinaryWriter();
  writer.tag(1, WireType.LengthDelimited).bytes(new Uint8Array(0));
  writer
    .tag(4, WireType.LengthDelimited)
    .bytes(toBinary(StructSchema, fromJson(StructSchema, VALUES)));
  const message = writer.finish();
  return createHttp2Server((request, response) =>
    request.resume().on("end", () => {
      response.writeHead(200, { "content-type": "application/grpc" });
      response.addTrailers({ "grpc-status": "0" });
      response.end(Uint8Array.of(0, 0, 0, 0, message.length, ...message));
    }),
  );
}

function resourcesOf({ ports, jwtRules, plugin }: Setup): string {
  const port = { number: ports.gateway, name: "https", protocol: "HTTPS" };
  const tls = { mode: "OPTIONAL_MUTUAL", credentialName: "edge" };
  const specs = {
    "networking.istio.io/v1 Gateway": {
      selector: { istio: "ingressgateway" },
      servers: [{ port, hosts: ["*"], tls }],
    },
    "networking.istio.io/v1 VirtualService": {
      hosts: ["edge.test"],
      gateways: ["mesh-gateway"],
      http: [{ name: "shop", route: [{ destination: { host: "app.test" } }] }],
    },
    "networking.istio.io/v1 DestinationRule": {
      host: "app.test",
      trafficPolicy: { tls: { mode: "MUTUAL", credentialName: "edge", sni: "app.test" } },
    },
    "ironmesh.dev/v1 MeshConfig": {
      extensionProviders: [
        { name: "gate", envoyExtAuthzGrpc: { service: "gate.test", port: 80, timeout: "60s" } },
      ],
    },
    "security.istio.io/v1 AuthorizationPolicy": {
      action: "CUSTOM",
      provider: { name: "gate" },
      rules: [{}],
    },
    "security.istio.io/v1 RequestAuthentication": { jwtRules },
    "extensions.istio.io/v1alpha1 TrafficExtension": plugin,
  };
  const documents = Object.entries(specs).map(([type, spec]) => {
    const [apiVersion, kind] = type.split(" ");
    return JSON.stringify({
      apiVersion,
      kind,
      metadata: { name: kind === "Gateway" ? "mesh-gateway" : "mesh", namespace: "istio-system" },
      spec,
    });
  });
  const services = (appAt("gate", ports.authorizer) + appAt("peer", ports.peer)).replaceAll(
    "protocol: HTTP",
    "protocol: GRPC",
  );
  return appAt("app", ports.app) + services + documents.join("\n---\n");
}

function startEnvoy({ directory, ports, jwtRules, plugin }: Setup): Promise<Envoy> {
  const file = (name: string) => ({ filename: `${directory}/edge/${name}` });
  const tls = (side: string) =>
    typed(`transport_sockets.tls.v3.${side}TlsContext`, {
      common_tls_context: {
        tls_params: { tls_maximum_protocol_version: "TLSv1_3" },
        tls_certificates: [{ certificate_chain: file("tls.crt"), private_key: file("tls.key") }],
        validation_context: { trusted_ca: file("ca.crt") },
      },
    });
  const filters = [
    typed("filters.http.ext_authz.v3.ExtAuthz", {
      grpc_service: { envoy_grpc: { cluster_name: "gate" }, timeout: "60s" },
    }),
    ...jwtRules.map(({ issuer, jwks }) => jwtFilter(issuer, jwks)),
    plugin["lua"]
      ? luaFilter(plugin["lua"].inlineCode)
      : wasmFilter("istio-system/mesh", plugin["wasm"]),
  ];
  const routes = [{ name: "shop", match: { prefix: "/" }, route: { cluster: CLUSTER } }];
  const manager = connectionManager([{ name: "edge", domains: ["*"], routes }], filters, {
    use_remote_address: true,
  });
  const listener = {
    name: "edge",
    traffic_direction: "OUTBOUND",
    listener_filters: [typed("filters.listener.tls_inspector.v3.TlsInspector")],
    filter_chains: [{ filters: [manager], transport_socket: tls("Downstream") }],
  };
  const options = "upstreams.http.v3.HttpProtocolOptions";
  const http2 = any(options, { explicit_http_config: { http2_protocol_options: {} } });
  const grpc = { typed_extension_protocol_options: { [`envoy.extensions.${options}`]: http2 } };
  return Envoy.start(
    [listener],
    [
      staticCluster(CLUSTER, [ports.app], { transport_socket: tls("Upstream") }),
      staticCluster("gate", [ports.authorizer], grpc),
      staticCluster(PEER_CLUSTER, [ports.peer], grpc),
    ],
  );
}
