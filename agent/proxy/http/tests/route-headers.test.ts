// Tests the headers of routes that the tables of test/routes cannot express.
import { expect, test } from "bun:test";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { documents, GET, serve } from "#test/support/mesh/external-service.ts";

function exchange(rule: string, requests: string, response = OK, policy = "{}") {
  const mesh = new DocumentMesh(`${documents(policy)}---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: out }
spec: { hosts: [out.example], http: [{ ${rule}, route: [{ destination: { host: out.example } }] }] }
`);
  const apps = serve(mesh, 80, respondEach(response));
  const client = mesh.dial("out.example", 80);
  client.send(requests);
  mesh.clock.pass(200);
  expect(mesh.bugs).toEqual([]);
  return { app: apps[0]?.text ?? "", client: client.text };
}

test("a route removes response headers from 103 Early Hints too", () => {
  const hints = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n";
  const rule = "headers: { response: { remove: [X-Internal], set: { x-set: '1' } } }";
  const { client } = exchange(rule, GET, `${hints}x-internal: 1\r\n\r\n${OK}`);
  expect(client).toStartWith(`${hints}\r\nHTTP/1.1 200 `);
});

test("a rewrite of a very long path forwards the request without x-envoy-original-path", () => {
  const rest = "a".repeat(20_000);
  const request = `GET /${rest} HTTP/1.1\r\nhost: out.example\r\nx-envoy-original-path: /own\r\n\r\n`;
  const { app, client } = exchange("rewrite: { uri: /v1/ }", request);
  expect(client).toBe(OK);
  expect(app).toStartWith(`GET /v1/${rest} `);
  expect(app).not.toContain("x-envoy-original-path");
});

test("%QUERY_PARAM% decodes its value, except for control bytes", () => {
  const rule = "headers: { request: { set: { x-q: '%QUERY_PARAM(q)%' } } }";
  const { app } = exchange(rule, GET.replace("/", "/?%71=gr%C3%BCn%20%25%0Ab"));
  expect(app).toContain(Buffer.from("\r\nx-q: grün %%0Ab\r\n").toString("latin1"));
});

test("the first requests of one connection receive the same affinity cookie", () => {
  const policy = "{ loadBalancer: { consistentHash: { httpCookie: { name: user, ttl: 1h } } } }";
  const cookies = exchange("name: all", GET.repeat(3), OK, policy).client.match(/set-cookie: .*/g);
  expect(cookies).toHaveLength(3);
  expect(new Set(cookies).size).toBe(1);
});

test("a 101 has the route's response headers and the affinity cookie", () => {
  const upgrade = "upgrade: websocket\r\nconnection: upgrade\r\n";
  const { client } = exchange(
    "headers: { response: { remove: [x-internal], set: { x-set: '1' } } }",
    GET.replace(/\r\n$/, `${upgrade}\r\n`),
    `HTTP/1.1 101 Switching Protocols\r\n${upgrade}x-internal: 1\r\n\r\nfirst bytes`,
    "{ loadBalancer: { consistentHash: { httpCookie: { name: user, ttl: 0s } } } }",
  );
  expect(client.replace(/"\w+"/, "VALUE")).toBe(
    `HTTP/1.1 101 Switching Protocols\r\n${upgrade}x-set: 1\r\nset-cookie: user=VALUE; HttpOnly\r\n\r\nfirst bytes`,
  );
});
