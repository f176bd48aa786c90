// Tests pinning upstream connections for connection-based authentication (NTLM, Negotiate).
import { describe, expect, test } from "bun:test";
import { bytesOf } from "#agent/base/bytes.ts";
import { HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, settle } from "#test/support/http/http-conversation.ts";
import { GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { MeshFixture, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { requestsLogin } from "./ntlm-pinning.ts";

const get = (fields = ""): string => `GET / HTTP/1.1\r\nhost: a\r\n${fields}\r\n`;
const response = (head: string, body: string): string =>
  `HTTP/1.1 ${head}\r\ncontent-length: ${body.length}\r\n\r\n${body}`;

/**
 * Creates an app that treats each connection as its last authenticated user, as IIS and Apache do.
 */
function meshOf(shares = false): MeshFixture {
  const mesh = new MeshFixture({ sharesConnections: shares });
  const users = new Map<number, string>();
  app(mesh, (end, nth) => {
    if (!end.text.endsWith("\r\n\r\n")) return undefined;
    const requestText = end.take();
    const [, user] = /^authorization: (?:negotiate|ntlm) (.*)\r$/im.exec(requestText) ?? [];
    if (user !== undefined) users.set(nth, user);
    const known = users.get(nth);
    return known === undefined
      ? response("401 Who\r\nWWW-Authenticate: Basic realm=x, Negotiate", "nobody")
      : response("200 OK", `${known} by ${nth}`);
  });
  return mesh;
}

function request(mesh: MeshFixture, client: TextEnd, text: string): string {
  client.take();
  client.send(text);
  settle(mesh);
  return client.take().split("\r\n\r\n")[1] ?? "";
}

describe("connection-based authentication", () => {
  for (const shares of [false, true])
    for (const scheme of ["Negotiate", "NTLM"])
      test(`is not shared with other clients (${scheme}, ${shares ? "one" : "a"} mesh connection for ${shares ? "all" : "each"})`, () => {
        const mesh = meshOf(shares);
        const [alice, bob, other] = [dial(mesh), dial(mesh), dial(mesh)];
        expect(request(mesh, alice, get())).toBe("nobody");
        const page = request(mesh, alice, get(`Authorization: ${scheme} alice\r\n`));
        expect(page).toStartWith("alice by ");
        expect(request(mesh, bob, get())).toBe("nobody");
        expect(request(mesh, alice, get())).toBe(page);
        expect(request(mesh, other, get(`authorization: ${scheme} other\r\n`))).toStartWith(
          "other by",
        );
        expect(request(mesh, bob, get())).toBe("nobody");
        expect(request(mesh, alice, get())).toBe(page);
        alice.end();
        settle(mesh);
        for (let i = 0; i < 5; i++) expect(request(mesh, dial(mesh), get())).toBe("nobody");
      });

  test("is detected in any letter case, and after another scheme", () => {
    const head = new RequestHead();
    for (const [value, expected] of [
      ["kerberos x", true],
      ["Basic eA==, nTLM x", true],
      ["Nego x", false],
      ["Bearer ntlm.negotiate", false],
      ["Bearer x, Digest negotiate", false],
      ["", false],
    ] as const) {
      const bytes = bytesOf(get(`authorization: ${value}\r\n`));
      expect(readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS)).toBeGreaterThan(0);
      expect([value, requestsLogin(head)]).toEqual([value, expected]);
    }
  });

  test("lasts for one request of an HTTP/2 client, whose users may share a connection", () => {
    const mesh = meshOf();
    const balancer = new Http2End("client");
    balancer.attach(mesh.client.dialOut({ address: VIP, port: 80 }, balancer));
    settle(mesh);
    const pages = [["authorization", "Negotiate alice"] as const, undefined].map((field, at) => {
      balancer.take();
      balancer.headers(1 + 2 * at, [...GET_FIELDS, ...(field === undefined ? [] : [field])]);
      settle(mesh);
      return balancer.take().join();
    });
    expect(pages).toEqual([expect.stringContaining("alice"), expect.stringContaining("nobody")]);
  });

  test("does not stop pooling for other schemes", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end) =>
      end.take().endsWith("\r\n\r\n") ? response("200 OK", "hello") : undefined,
    );
    for (let i = 0; i < 5; i++) request(mesh, dial(mesh), get("authorization: Basic Tm8=\r\n"));
    expect(apps.length).toBe(1);
  });
});
