// Passes a local client's bytes on unchanged, and fails before those that a web page may have caused.
// A page can make a browser send HTTP, TLS or STUN to a loopback port, also after DNS rebinding, and
// on a connection that the user's own tab has opened. So the filter checks each HTTP request's head.
//
//   start -> head <-> body        start, head -> opaque (another protocol, or after an upgrade)
import { Transform, type TransformCallback } from "node:stream";

export interface BrowserFilterConfig {
  /** Further values of Host, in lower case and without a port. */
  readonly allowedHosts: readonly string[];
  /** Further sites whose pages may send requests, as serialized origins (RFC 6454 6.2). */
  readonly allowedOrigins: readonly string[];
  /** The port is declared as TLS, so the browser's check of the app's certificate protects it. */
  readonly isTls: boolean;
}

const LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "[::1]"];
/** A browser sends this in place of an origin that it conceals (RFC 6454 7.3). */
const HIDDEN_ORIGIN = "null";
const HEAD_BYTES_MAX = 1 << 20;
/** After DNS rebinding, a page can use any token as its method (RFC 9110 5.6.2). */
const METHOD = /^[!#$%&'*+.^_`|~\w-]+/;
const STUN_COOKIE = "\x21\x12\xa4\x42";
/** The offset of a ClientHello's legacy_session_id in its record (RFC 8446 4.1.2). */
const SESSION_ID_AT = 43;

export class BrowserFilter extends Transform {
  readonly #config: BrowserFilterConfig;
  #state: "start" | "head" | "body" | "opaque" = "start";
  /** Stands for the bytes that have passed, while they may be a method and its space. */
  #passed = "";
  /** The incomplete head, as Latin-1. */
  #head = "";
  #bodyBytesLeft = 0;

  constructor(config: BrowserFilterConfig) {
    super();
    this.#config = config;
  }

  override _transform(chunk: Buffer, _encoding: unknown, done: TransformCallback): void {
    let rest = chunk;
    try {
      if (this.#state === "start") this.#detect(rest.toString("latin1"));
      while (rest.length > 0 && (this.#state === "head" || this.#state === "body"))
        rest = this.#state === "head" ? this.#readHead(rest) : this.#readBody(rest);
    } catch (error) {
      done(error as Error);
      return;
    }
    done(null, rest.length > 0 ? rest : undefined);
  }

  /** No browser ends its stream within a head. */
  override _flush(done: TransformCallback): void {
    done(null, this.#head === "" ? undefined : Buffer.from(this.#head, "latin1"));
  }

  #detect(text: string): void {
    if (this.#passed === "") this.#checkBinary(text);
    const [method = ""] = METHOD.exec(this.#passed + text) ?? [];
    const next = (this.#passed + text).slice(method.length, method.length + 2);
    if (method !== "" && (next === "" || next === " ")) this.#passed = `M${next}`;
    else this.#state = method !== "" && next === " /" ? "head" : "opaque";
  }

  #checkBinary(text: string): void {
    // TURN has the cookie at 4, and ICE over TCP at 6 (RFC 8489 5, RFC 4571 2).
    if ([4, 6].some((at) => text.startsWith(STUN_COOKIE, at))) throw blocked("WebRTC", "");
    // A page can choose some bytes of the ClientHello, which an app without TLS may execute.
    if (isBrowserHello(text) && !this.#config.isTls)
      throw blocked("HTTPS", ": declare the service's port as HTTPS if its app expects that");
  }

  #readHead(chunk: Buffer): Buffer {
    const searched = Math.max(0, this.#head.length - 3);
    this.#head += chunk.toString("latin1");
    const lineEnd = this.#head.indexOf("\n");
    const isHttp = lineEnd < 0 || this.#head.endsWith(" HTTP/1.1\r\n", lineEnd + 1);
    const headEnd = isHttp ? this.#head.indexOf("\r\n\r\n", searched) : -1;
    if (isHttp && headEnd < 0) {
      if (this.#head.length > HEAD_BYTES_MAX) throw blocked("a request head above 1 MiB", "");
      return chunk.subarray(0, 0);
    }
    const bytes = Buffer.from(this.#head, "latin1");
    const head = this.#head.slice(0, headEnd);
    this.#head = "";
    if (!isHttp) {
      this.#state = "opaque";
      return bytes;
    }
    this.#checkRequest(fieldsOf(head));
    this.push(bytes.subarray(0, headEnd + 4));
    return bytes.subarray(headEnd + 4);
  }

  #checkRequest(fields: ReadonlyMap<string, string>): void {
    const host = fields.get("host") ?? "localhost";
    const name = host.replace(/:\d*$/, "");
    if (![...LOOPBACK_HOSTS, ...this.#config.allowedHosts].includes(name))
      throw blocked(
        `a request for ${JSON.stringify(name.slice(0, 253))}`,
        ": if it is yours, add --allow-host",
      );
    this.#checkSource(fields, host);
    this.#bodyBytesLeft = Number(fields.get("content-length") ?? 0);
    // Browsers send no chunked body over HTTP/1.1, and never reuse a WebSocket's connection.
    const isLast = fields.has("upgrade") || fields.has("transfer-encoding");
    if (isLast || !(this.#bodyBytesLeft >= 0)) this.#state = "opaque";
    else if (this.#bodyBytesLeft > 0) this.#state = "body";
  }

  #checkSource(fields: ReadonlyMap<string, string>, host: string): void {
    // Fetch Metadata marks a request that the user typed as `none`. Older browsers lack it.
    // Chromium also marks a page's prefetch and prerender so, which must therefore name their source.
    const isSpeculative = fields.has("sec-purpose");
    const site = isSpeculative ? undefined : fields.get("sec-fetch-site");
    const source = fields.get("origin") ?? fields.get("referer");
    const url = URL.parse(source ?? "");
    const isFromApp = url !== null && url.host === URL.parse(`http://${host}`)?.host;
    const isOwn =
      site === undefined
        ? isFromApp || (source === undefined && !isSpeculative)
        : site === "none" || site === "same-origin";
    if (!isOwn) this.#checkOtherSite(fields, url?.origin ?? HIDDEN_ORIGIN, isFromApp);
  }

  #checkOtherSite(fields: ReadonlyMap<string, string>, origin: string, isFromApp: boolean): void {
    const { allowedOrigins } = this.#config;
    const isHidden = origin === HIDDEN_ORIGIN;
    const opensPage = fields.get("sec-fetch-dest") === "document" && !fields.has("sec-purpose");
    if (isHidden && !opensPage) throw blocked("a request from another site", "");
    // A login's redirects name the page on which they began, which may be the app's own. Chromium names
    // none if that page has HTTPS. Only a GET or HEAD lacks the field Origin.
    const mayBeLogin = isFromApp || (isHidden && !fields.has("origin"));
    if (mayBeLogin ? allowedOrigins.length > 0 : allowedOrigins.includes(origin)) return;
    const advice = mayBeLogin
      ? "for a login, add --allow-origin with its provider's origin"
      : `to admit ${isHidden ? "the forms of every site" : "that site"}, add --allow-origin ${origin.slice(0, 300)}`;
    throw blocked("a request from another site", `: ${advice}`);
  }

  #readBody(chunk: Buffer): Buffer {
    const count = Math.min(chunk.length, Math.ceil(this.#bodyBytesLeft));
    this.push(chunk.subarray(0, count));
    this.#bodyBytesLeft -= count;
    if (this.#bodyBytesLeft <= 0) this.#state = "head";
    return chunk.subarray(count);
  }
}

/**
 * Browsers offer HTTP/1.1 in ALPN, but not for TURN over TLS. Chromium's first cipher suite is always
 * a GREASE value (RFC 8701).
 */
function isBrowserHello(text: string): boolean {
  if (!text.startsWith("\x16\x03")) return false;
  const suiteAt = SESSION_ID_AT + 1 + text.charCodeAt(SESSION_ID_AT) + 2;
  const [high, low] = [text.charCodeAt(suiteAt), text.charCodeAt(suiteAt + 1)];
  return (high === low && (low & 0x0f) === 0x0a) || text.includes("\x08http/1.1");
}

/** Names and values are in lower case. A page cannot set the fields that the filter reads. */
const fieldsOf = (head: string): Map<string, string> =>
  new Map(
    head
      .toLowerCase()
      .split("\r\n")
      .slice(1)
      .map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1).trim()]),
  );

const blocked = (what: string, advice: string): Error =>
  new Error(`blocked ${what}, which a web page may have sent${advice}`);
