import { describe, expect, test } from "bun:test";
import { BrowserFilter } from "./browser-filter.ts";

/** Returns the bytes that pass, and the error. */
async function filter(chunks: readonly string[], isTls = false, allowedOrigins: string[] = []) {
  const stream = new BrowserFilter({ allowedHosts: ["app.test"], allowedOrigins, isTls });
  const result = { passed: "", error: "" };
  stream.on("data", (bytes: Buffer) => {
    result.passed += bytes.toString("latin1");
  });
  stream.on("error", ({ message }) => {
    result.error = message;
  });
  for (const chunk of chunks) {
    if (chunk !== "" && !stream.destroyed) stream.write(Buffer.from(chunk, "latin1"));
    await new Promise(setImmediate);
  }
  return result;
}

const request = (fields = "", host = "localhost:8080", line = "GET /") =>
  `${line} HTTP/1.1\r\nHost: ${host}\r\n${fields}\r\n`;
const splits = (text: string) =>
  Array.from({ length: text.length }, (_, at) => [text.slice(0, at), text.slice(at)]);
const HELLO = "\x16\x03\x01\x00\x40\x01....\x02h2\x08http/1.1";

describe("the browser filter", () => {
  test.each([
    ["PostgreSQL", "\0\0\0\x08\x04\xd2\x16\x2f"],
    ["Redis", "*1\r\n$4\r\nPING\r\n"],
    ["an inline command with a path", "GET /key\r\nPING\r\n"],
    ["ZooKeeper's command without a line end", "ruok"],
    ["HTTP/2 with prior knowledge", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"],
    ["TLS without HTTP", "\x16\x03\x01\x00\x40\x01....\x0apostgresql"],
    ["curl", request()],
    ["an allowed host", request("", "APP.test")],
    ["a typed URL", request("Sec-Fetch-Site: none\r\n", "[::1]:80")],
    [
      "the app's own WebSocket",
      `${request("Origin: http://localhost:8080\r\nUpgrade: ws\r\n")}\x81`,
    ],
    [
      "the app's own prefetch",
      request(
        "Sec-Fetch-Site: none\r\nSec-Purpose: prefetch\r\nReferer: http://localhost:8080/\r\n",
      ),
    ],
    ["a body that looks like a request", request("Content-Length: 27\r\n") + request("", "x")],
  ])("passes %s unchanged and at once, at every split", async (_, text) => {
    for (const chunks of splits(text))
      expect(await filter(chunks)).toEqual({ passed: text, error: "" });
  });

  test.each([
    ["another site", request("Sec-Fetch-Site: cross-site\r\n")],
    ["another local port", request("Sec-Fetch-Site: same-site\r\n")],
    ["a WebSocket of another site", request("Origin: https://evil.test\r\nUpgrade: ws\r\n")],
    ["a page's speculation rules", request("Sec-Fetch-Site: none\r\nSec-Purpose: prefetch\r\n")],
    [
      "another site's prerender",
      request(
        "Sec-Fetch-Site: none\r\nSec-Purpose: prefetch;prerender\r\nReferer: https://a.test/\r\n",
      ),
    ],
    ["an opaque origin", request("Origin: null\r\n")],
    ["an old browser's image", request("Referer: http://localhost:8081/\r\n")],
    ["a rebound name", request("Sec-Fetch-Site: same-origin\r\n", "evil.test:8080")],
    ["the unspecified address", request("", "0.0.0.0:8080")],
    ["a rebound name with a method of its choice", request("", "evil.test", "FLUSHALL /")],
  ])("passes no line of a request from %s, at every split", async (_, text) => {
    for (const chunks of splits(text)) {
      const { passed, error } = await filter(chunks);
      expect(error).toStartWith("blocked");
      expect(passed).not.toContain("/");
    }
  });

  const crossSite = (dest: string, fields = "") =>
    request(`Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: ${dest}\r\n${fields}`);
  test.each([
    ["its fetch", crossSite("empty", "Origin: https://id.test\r\n"), true],
    ["its frame", crossSite("iframe", "Referer: https://id.test/a?b\r\n"), true],
    ["a link without a source", crossSite("document"), true],
    ["another port of its host", crossSite("empty", "Origin: https://id.test:444\r\n"), false],
    ["a longer name", crossSite("document", "Referer: https://id.test.a.test/\r\n"), false],
    ["a frame without a source", crossSite("iframe"), false],
    ["a prerender without a source", crossSite("document", "Sec-Purpose: prefetch\r\n"), false],
    ["a form without a source", crossSite("document", "Origin: null\r\n"), false],
    ["a rebound name", request("Origin: https://id.test\r\n", "a.test"), false],
  ])("with an allowed origin, decides on %s", async (_, text, passes) => {
    expect((await filter([text], false, ["https://id.test"])).passed).toBe(passes ? text : "");
  });

  test("with the origin null, passes a form but no script's request", async () => {
    const errorOf = async (dest: string) =>
      (await filter([crossSite(dest, "Origin: null\r\n")], false, ["null"])).error;
    expect(await errorOf("document")).toBe("");
    expect(await errorOf("empty")).toStartWith("blocked");
  });

  test("checks each request of a connection that the user's own tab has opened", async () => {
    const own = `${request("Sec-Fetch-Site: same-origin\r\nContent-Length: 2\r\n")}ok`;
    const { passed, error } = await filter([own, request("Sec-Fetch-Site: cross-site\r\n")]);
    expect([passed, error]).toEqual([own, expect.stringContaining("another site")]);
  });

  test("passes a browser's TLS only to a port that is declared as TLS", async () => {
    expect(await filter([HELLO])).toEqual({ passed: "", error: expect.stringContaining("HTTPS") });
    expect(await filter([HELLO], true)).toEqual({ passed: HELLO, error: "" });
  });

  test("blocks Chromium's TURN over TLS, which has no ALPN", async () => {
    const hello = (suite: string) =>
      `\x16\x03\x01\x00\x60\x01\0\0\x5c\x03\x03${".".repeat(32)}\x20${".".repeat(32)}\0\x02${suite}`;
    expect((await filter([hello("\x3a\x3a")])).error).toContain("HTTPS");
    expect((await filter([hello("\x13\x01")])).error).toBe("");
  });

  test("blocks STUN", async () => {
    expect((await filter(["\0\x03\0\0\x21\x12\xa4\x42............"])).error).toContain("WebRTC");
  });
});
