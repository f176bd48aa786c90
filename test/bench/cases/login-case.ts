// Measures a logged-in HTTPS request at a gateway, against nginx with `auth_request` to oauth2-proxy. Both
// store the session in a cookie, give the app the user's address, and log no requests. nginx forwards in
// plaintext, and the gateway by mTLS.
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import {
  addressOf,
  answers,
  DIRECTORY,
  LOAD_CORE,
  PROXY_CORE,
  runToEnd,
  start,
  until,
} from "#test/bench/hosts.ts";
import { wrk } from "#test/bench/measure.ts";
import { CLIENT_UID, declare, type Mesh, meshctl } from "#test/bench/mesh.ts";
import { PEER_BACKEND_PORT, write } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { declareEdge } from "./gateway-case.ts";
import { type Contender, httpRows, type LoadCase, type Pace } from "./load-cases.ts";

const ISSUER = "http://127.0.0.1:7010";
const NGINX_PORT = 8470;
const USER = "ann10";

const POLICY = `
apiVersion: ironmesh.dev/v1
kind: OIDCAuthentication
metadata: { name: login }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  issuer: ${ISSUER}
  clientId: wiki
  credentialName: login
  outputClaimToHeaders: [{ header: x-user, claim: email }]
`;

const originOf = ({ port }: Pick<Contender, "port">): string => `https://${addressOf("a")}:${port}`;

async function startPeer(secretFile: string): Promise<Contender> {
  const program = execFileSync("bash", ["test/peers/authority", "oauth2-proxy"]).toString().trim();
  const options = `--provider=oidc --oidc-issuer-url=${ISSUER} --client-id=wiki --client-secret=${readFileSync(secretFile, "utf8")}
    --cookie-secret=${"s".repeat(32)} --cookie-refresh=5m --email-domain=* --code-challenge-method=S256 --set-xauthrequest
    --redirect-url=${originOf({ port: NGINX_PORT })}/oauth2/callback --request-logging=false --auth-logging=false`;
  const upstream =
    'proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $http_host;';
  const config = write(
    "nginx-login.conf",
    `master_process off; pid ${DIRECTORY}/login.pid; error_log /dev/null; daemon off; user root; events {}
http { access_log off; keepalive_requests 1000000000;
  upstream app { server ${addressOf("b")}:${PEER_BACKEND_PORT}; keepalive 128; keepalive_requests 1000000000; }
  upstream login { server 127.0.0.1:4180; keepalive 128; keepalive_requests 1000000000; }
  server { listen ${addressOf("a")}:${NGINX_PORT} ssl; ssl_protocols TLSv1.3; ssl_certificate ${DIRECTORY}/server.crt; ssl_certificate_key ${DIRECTORY}/server.key;
    location /oauth2/ { proxy_pass http://login; ${upstream} proxy_buffer_size 8k; }
    location / { auth_request /oauth2/auth; auth_request_set $user $upstream_http_x_auth_request_email;
      proxy_pass http://app; ${upstream} proxy_set_header x-user $user;
      proxy_set_header x-request-id $request_id; proxy_set_header x-forwarded-for $remote_addr; } } }`,
  );
  const pids = [
    [program, ...options.split(/\s+/)],
    ["nginx", "-c", config],
  ].map((command) => start("a", command, { core: PROXY_CORE }).pid ?? 0);
  await until("oauth2-proxy", () =>
    answers("a", `${originOf({ port: NGINX_PORT })}/oauth2/sign_in`),
  );
  return { name: "nginx + oauth2-proxy", address: addressOf("a"), port: NGINX_PORT, pids };
}

/** Submits the provider's forms, and returns the Cookie header. Throws unless the app sees the user. */
function logIn(contender: Contender): string {
  const jar = write(`cookies-${contender.port}`, "");
  const curl = (...args: string[]): string =>
    runToEnd("a", ["curl", "-fsSk", ...args], { core: LOAD_CORE });
  const visit = (...args: string[]): string =>
    curl(
      "-L",
      "-b",
      jar,
      "-c",
      jar,
      "-H",
      "accept: text/html",
      "-o",
      "/dev/null",
      "-w",
      "%{url_effective}",
      ...args,
    );
  const form = visit(`${originOf(contender)}/oauth2/start`);
  visit("-d", "prompt=consent", visit("-d", `prompt=login&login=${USER}`, form));
  const cookies = readFileSync(jar, "utf8").matchAll(/\t((?:__Host-|_oauth2_proxy)\S*)\t(\S+)/g);
  const header = `cookie: ${Array.from(cookies, ([, name, value]) => `${name}=${value}`).join("; ")}`;
  const echo = `${originOf(contender)}/echo`;
  if (answers("a", echo) || !curl("-i", "-H", header, echo).includes(`user=${USER}@`))
    throw new Error(`${contender.name} does not enforce the login`);
  return header;
}

export async function loginCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  // oidc-provider prints a warning when it is loaded, so other cases do not load it.
  const { SITE_CLIENT } = await import("#test/support/security/site-provider.ts");
  const gateway = await declareEdge(mesh);
  const origins = [gateway, { port: NGINX_PORT }].map(originOf).join();
  start("a", [process.execPath, "test/e2e/programs/site-provider.ts", ISSUER, origins], {
    core: LOAD_CORE,
  });
  await until("the provider", () => answers("a", `${ISSUER}/jwks`));
  const secretFile = write("client-secret", SITE_CLIENT.secret);
  meshctl("resource", "secret", "create", "login", "--client-secret", secretFile);
  await declare("login", POLICY);
  const contenders = [gateway, await startPeer(secretFile)];
  const headers = new Map(contenders.map((contender) => [contender, [logIn(contender)]]));
  // wrk counts a redirect as a success. A request that is no navigation gets 401 instead.
  const load: LoadCase["load"] = (contender, seconds) =>
    wrk("a", CLIENT_UID, `${originOf(contender)}/1k`, {
      connections: 64,
      seconds,
      headers: ["sec-fetch-mode: cors", ...(headers.get(contender) ?? [])],
    });
  const name = "edge, HTTPS, logged in by OpenID Connect, 1 KB, c64";
  const rows = httpRows({ name, load }, contenders, pace, { must: 0.4, goal: 0.15 }, {});
  meshctl("delete", "oidc", "login", "--yes");
  return rows;
}
