// Tests path normalisation at each level.
import { describe, expect, test } from "bun:test";
import fc from "fast-check";
import { bytesOfLatin1, latin1 } from "#test/support/http/naive-http1.ts";
import { HEAD_LIMITS, RequestHead } from "./head.ts";
import { normalizeTarget, type PathNormalization } from "./normalize.ts";
import { refusalOf } from "./parse-error.ts";
import { readRequestHead } from "./read-request.ts";

const head = new RequestHead();
const PADDING = "before";

/** Returns the request target in the buffer after normalisation, or the reason of a rejection. */
function lineOf(
  target: string,
  method = "GET",
  host = "a",
  level: PathNormalization = "base",
): string {
  const text = `${PADDING}${method} ${target} HTTP/1.1\r\nHost: ${host}\r\nX: 1\r\n\r\nbody`;
  const bytes = bytesOfLatin1(text);
  const read = readRequestHead(head, bytes, PADDING.length, bytes.length, HEAD_LIMITS);
  if (read < 0) return refusalOf(read).reason;
  const code = normalizeTarget(head, level);
  if (code < 0) return refusalOf(code).reason;
  const whole = latin1(bytes);
  expect(whole.slice(head.start).endsWith(`HTTP/1.1\r\nHost: ${host}\r\nX: 1\r\n\r\nbody`)).toBe(
    true,
  );
  expect(head.method).toBe(method);
  expect(head.query === "" ? head.path : `${head.path}?${head.query}`).toBe(head.target);
  expect(whole.slice(head.start, head.targetEnd)).toBe(`${method} ${head.target}`);
  return head.target;
}

describe("pathNormalization BASE", () => {
  test.each([
    ["/", "/"],
    ["/a/b?c", "/a/b?c"],
    ["/a/../b", "/b"],
    ["/some\\data", "/some/data"],
    ["/public/./data/abc/../xyz", "/public/data/xyz"],
    ["/%61%62%63", "/abc"],
    ["/some%2fdata/%61%62%63", "/some%2fdata/abc"],
    ["/a%5cb", "/a%5cb"],
    ["/a//b", "/a//b"],
    ["/%2e%2e/x", "/x"],
    ["/a/%2E./b/.%2e/c", "/c"],
    ["/a\\..\\b", "/b"],
    ["/%2541", "/%2541"],
    ["/%7E%2D%5F%2d", "/~-_-"],
    ["/a/b/..", "/a/"],
    ["/a/b/.", "/a/b/"],
    ["/..", "/"],
    ["/../../a", "/a"],
    ["/a//../b", "/a/b"],
    ["/...", "/..."],
    ["/a/..b/.c", "/a/..b/.c"],
    ["/a?x=/../%41\\", "/a?x=/../%41\\"],
    ["/a/../?x", "/?x"],
    ["/%c3%A4", "/%c3%A4"],
    // Envoy 1.40.2 gives the same results for path parameters.
    ["/a/b/..;v=1/c", "/a/c"],
    ["/a/.;v=1/c", "/a/c"],
    ["/a/b/..;v=1", "/a/"],
    ["/a/b;v=1/c", "/a/b;v=1/c"],
    ["/a/...;v=1/c", "/a/...;v=1/c"],
    ["/a/b/..;v=1?q=/..;x", "/a/?q=/..;x"],
  ])("%s becomes %s", (target, expected) => {
    expect(lineOf(target)).toBe(expected);
  });

  test.each(["/%00", "/%", "/%4", "/%zz", "/a%2", "/%%34%31"])("%s is refused", (target) => {
    expect(lineOf(target)).toBe("target_invalid");
  });
});

describe("the other levels", () => {
  const at = (level: PathNormalization, target: string) => lineOf(target, "GET", "a", level);

  // Cases from Istio's TestNormalization.
  test.each([
    ["/app/../admin", "/app/../admin", "/admin", "/admin"],
    ["/app//", "/app//", "/app/", "/app/"],
    ["/app/%2f", "/app/%2f", "/app/%2f", "/app/"],
    ["/app%2f/", "/app%2f/", "/app%2f/", "/app/"],
    ["/xyz%30..//abc", "/xyz%30..//abc", "/xyz0../abc", "/xyz0../abc"],
    ["/app/%2E./admin", "/app/%2E./admin", "/admin", "/admin"],
    ["/app/\\/\\/\\admin", "/app/\\/\\/\\admin", "/app/admin", "/app/admin"],
    ["/%2Fapp%5cadmin%5Cabc", "/%2Fapp%5cadmin%5Cabc", "/%2Fapp%5cadmin%5Cabc", "/app/admin/abc"],
    [
      "/%5Capp%2f%5c%2F%2e%2e%2fadmin%5c\\abc",
      "/%5Capp%2f%5c%2F%2e%2e%2fadmin%5c\\abc",
      "/%5Capp%2f%5c%2F..%2fadmin%5c/abc",
      "/app/admin/abc",
    ],
    ["/app//../admin", "/app//../admin", "/app/admin", "/app/admin"],
    ["/app//../../admin", "/app//../../admin", "/admin", "/admin"],
  ])("%s", (target, none, merged, decoded) => {
    expect(at("none", target)).toBe(none);
    expect(at("merge_slashes", target)).toBe(merged);
    expect(at("decode_and_merge_slashes", target)).toBe(decoded);
    expect(at("strict", target)).toBe(decoded);
  });

  test("the query is left alone", () => {
    expect(at("strict", "/a//b?c=//d;e=%2f&f=%2541")).toBe("/a/b?c=//d;e=%2f&f=%2541");
  });

  test("strict rejects paths that servers interpret differently", () => {
    for (const target of ["/admin;x=1", "/admin%3bx=1", "/a/..;/admin", "/%2561dmin", "/a%252fb"])
      expect([target, at("strict", target)]).toEqual([target, "target_invalid"]);
    expect(at("strict", "/100%25")).toBe("/100%25");
    expect(at("strict", "/100%25/ab")).toBe("/100%25/ab");
    expect(at("decode_and_merge_slashes", "/a/..;/admin")).toBe("/admin");
  });
});

test("absolute-form becomes origin-form (9112 3.2.1, 3.2.4)", () => {
  expect(lineOf("http://a/b/../c?d")).toBe("/c?d");
  expect(lineOf("HTTP://A/b")).toBe("/b");
  expect(lineOf("http://a")).toBe("/");
  expect(lineOf("http://a?x=y")).toBe("/?x=y");
  expect(lineOf("http://a:80/b", "GET", "a:80")).toBe("/b");
  expect(lineOf("http://a", "OPTIONS")).toBe("*");
  expect(lineOf("http://a/", "OPTIONS")).toBe("/");
  expect(lineOf("*", "OPTIONS")).toBe("*");
});

/** Reference implementation of RFC 3986 5.2.4, applied after decoding. */
function expected(path: string): string {
  const decoded = path
    .replace(/%([0-9a-fA-F]{2})/g, (triplet, hex: string) => {
      const meant = String.fromCharCode(Number.parseInt(hex, 16));
      return /[A-Za-z0-9._~-]/.test(meant) ? meant : triplet;
    })
    .replaceAll("\\", "/");
  const out: string[] = [];
  const segments = decoded.split("/").slice(1);
  segments.forEach((segment, i) => {
    const isLast = i === segments.length - 1;
    if (segment === "..") out.pop();
    else if (segment !== ".") out.push(segment);
    if (isLast && (segment === "." || segment === "..")) out.push("");
  });
  return `/${out.join("/")}`;
}

test("any path is normalised as in RFC 3986, and normalisation is idempotent", () => {
  const part = fc.constantFrom("/", ".", "..", "a", "%2e", "%2F", "%41", "\\", "%25", "/../", "//");
  fc.assert(
    fc.property(fc.array(part, { maxLength: 12 }), (parts) => {
      const path = `/${parts.join("")}`;
      const once = lineOf(path);
      expect(once).toBe(expected(path));
      expect(lineOf(once)).toBe(once);
      for (const level of ["merge_slashes", "decode_and_merge_slashes", "strict"] as const) {
        const merged = lineOf(path, "GET", "a", level);
        if (merged === "target_invalid") continue;
        expect(merged).not.toMatch(/\/\/|\/\.\.?(?:\/|$)/);
        expect(lineOf(merged, "GET", "a", level)).toBe(merged);
      }
    }),
    { numRuns: 2000 },
  );
});
