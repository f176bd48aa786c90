// An in-memory gateway and app, with an ext_authz provider whose responses the test writes, and a
// token issuer.
import { TextEnd } from "#test/support/base/text-stream.ts";
import { allows } from "#test/support/mesh/ext-authz-fixture.ts";
import { keySetOf, type Signer } from "#test/support/security/tokens.ts";
import { GatewayMesh } from "./gateway-mesh.ts";

export const ISSUER = "https://id.example.com";

export interface LoginSettings {
  /** The workload that enforces the policies. Default: the gateway. */
  readonly at?: "gateway" | "app";
  /** Settings of envoyExtAuthzHttp, in addition to the defaults. */
  readonly provider?: object;
  /** Fields of the JWT rule, in addition to the issuer and its keys. */
  readonly jwtRule?: object;
  /** Rules of the CUSTOM policy. Default: all requests. */
  readonly custom?: readonly object[];
  /** Rules of the ALLOW policy. Default: any end user. */
  readonly allow?: readonly object[];
  /** Fields of the gateway's route. */
  readonly route?: object;
  /** Further resources. */
  readonly more?: readonly object[];
}

export const resource = (kind: string, spec: object, name = "main", namespace = "istio-system") => {
  const isSecurity = /^(?:Authorization|Request)/.test(kind);
  const isOwn = /^(?:MeshConfig|OIDC|RateLimit)/.test(kind);
  const group = isOwn ? "ironmesh.dev" : `${isSecurity ? "security" : "networking"}.istio.io`;
  return { apiVersion: `${group}/v1`, kind, metadata: { name, namespace }, spec };
};

function resourcesOf(signer: Signer, settings: LoginSettings): readonly object[] {
  const { at, provider, jwtRule, route, custom = [{}], more = [] } = settings;
  const { allow = [{ from: [{ source: { requestPrincipals: ["*"] } }] }] } = settings;
  const selector = { matchLabels: at === "app" ? { app: "web" } : { istio: "ingressgateway" } };
  const envoyExtAuthzHttp = {
    service: "gate.test",
    port: 9000,
    includeRequestHeadersInCheck: ["cookie", "x-*"],
    headersToUpstreamOnAllow: ["authorization", "cookie", "x-*"],
    headersToDownstreamOnAllow: ["set-cookie"],
    ...provider,
  };
  const jwtRules = [{ issuer: ISSUER, jwks: keySetOf(signer), ...jwtRule }];
  const toWeb = { route: [{ destination: { host: "web.default.svc.cluster.local" } }], ...route };
  const login = { selector, action: "CUSTOM", provider: { name: "gate" }, rules: custom };
  return [
    resource("MeshConfig", { extensionProviders: [{ name: "gate", envoyExtAuthzHttp }] }, "mesh"),
    resource("ServiceEntry", {
      hosts: ["gate.test"],
      resolution: "STATIC",
      ports: [{ number: 9000, name: "http", protocol: "HTTP" }],
      endpoints: [{ address: "10.0.0.9" }],
    }),
    resource("Gateway", {
      selector: { istio: "ingressgateway" },
      servers: [{ port: { number: 80, name: "http", protocol: "HTTP" }, hosts: ["*"] }],
    }),
    resource("VirtualService", { hosts: ["*"], gateways: ["main"], http: [toWeb] }),
    resource("RequestAuthentication", { selector, jwtRules }),
    ...(custom.length === 0 ? [] : [resource("AuthorizationPolicy", login, "login")]),
    resource("AuthorizationPolicy", { selector, rules: allow }),
    ...more,
  ];
}

export class LoginMesh extends GatewayMesh {
  /** The provider's response to each check. */
  checkResponse = allows();

  constructor(signer: Signer, settings: LoginSettings = {}, apps = ["web"]) {
    const documents = resourcesOf(signer, settings).map((one) => JSON.stringify(one));
    super(documents.join("\n---\n"), apps);
    this.mesh.fabric.host("10.0.0.9").listen(9000, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => {
        if (!end.text.endsWith("\r\n\r\n")) return;
        this.#checks.push(end.take());
        end.send(this.checkResponse);
      };
    });
  }

  readonly #checks: string[] = [];

  /** Sends a request with these header lines. Returns the heads that each party received. */
  async request(fields = "", line = "GET /a", body = "") {
    const client = this.dial(80);
    if (client === undefined) throw new Error("the gateway does not listen");
    client.send(`${line} HTTP/1.1\r\nhost: shop\r\n${fields}\r\n${body}`);
    // Signatures are verified in real time.
    for (let i = 0; i < 10; i++) {
      this.mesh.clock.pass(5);
      await Promise.all([this.mesh.client.tokensVerified(), this.mesh.server.tokensVerified()]);
    }
    if (this.mesh.bugs.length > 0) throw this.mesh.bugs[0];
    const reached = this.reached.splice(0);
    return {
      status: Number(client.text.slice(9, 12)),
      response: `${client.text.split("\r\n\r\n", 1)[0]}\r\n`,
      checks: this.#checks.splice(0),
      app: reached.map(({ text }) => text).join(""),
      appName: reached[0]?.app,
    };
  }
}

/** Returns the values of a header in a head, in any spelling of its name. */
export const valuesIn = (head: string | undefined, name: string): string[] =>
  Array.from(
    (head ?? "").matchAll(new RegExp(`\r\n${name.replaceAll("-", ".")}: (.*)`, "gi")),
    ([, value = ""]) => value,
  );
