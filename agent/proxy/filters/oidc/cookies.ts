// Reads and writes the cookies of OIDCAuthentications (RFC 6265). Browsers accept a `__Host-` cookie
// only from that exact host over HTTPS, so a sibling domain cannot plant a session or a login.
import { bytesOf } from "#agent/base/bytes.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { appendFields } from "#agent/protocol/http1/extend.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";

/** By name. */
export type Cookies = ReadonlyMap<string, string>;
export const NO_COOKIES: Cookies = new Map();

const PREFIX = "__Host-ironmesh-";
const HASH_CHARS = 10;
const NAME = /^[\w-]{1,80}$/;
/** Browsers limit a cookie's name and value to 4,096 bytes. */
const CHUNK_CHARS = 4_000;
/** Further cookies of ours are removed from the request, but not read. */
const COOKIES_MAX = 128;
/** Unfinished logins must not fill the request's head. This fits about 30. */
const LOGINS_CHARS_MAX = 16_000;
export const LOGIN_MS = 30 * 60_000;

/**
 * Removes the cookies with these prefixes from the head, and returns them. All other bytes stay as they
 * are. Undefined: the head has no room for the edit.
 */
export function takeCookies(head: RequestHead, prefixes: ReadonlySet<string>): Cookies | undefined {
  const lines = head.values("cookie");
  if (!lines.some((line) => line.includes(PREFIX))) return NO_COOKIES;
  const taken = new Map<string, string>();
  let fields = "";
  for (const line of lines) {
    const rest = takeFromLine(line, prefixes, taken);
    if (rest !== "") fields += `cookie: ${rest}\r\n`;
  }
  head.drop("cookie");
  return appendFields(head, bytesOf(fields)) ? taken : undefined;
}

function takeFromLine(
  line: string,
  prefixes: ReadonlySet<string>,
  taken: Map<string, string>,
): string {
  let rest = "";
  let copied = 0;
  let end = 0;
  for (let start = line.indexOf(PREFIX); start >= 0; start = line.indexOf(PREFIX, end)) {
    end = line.indexOf(";", start);
    if (end < 0) end = line.length;
    const pair = line.slice(start, end);
    const separator = separatorBefore(line, start);
    if (separator === undefined || !prefixes.has(pair.slice(0, PREFIX.length + HASH_CHARS)))
      continue;
    const name = pair.slice(0, Math.max(0, pair.indexOf("=")));
    // A browser has one such cookie, so neither of two is trusted.
    if (taken.size < COOKIES_MAX && NAME.test(name))
      taken.set(name, taken.has(name) ? "" : pair.slice(name.length + 1));
    rest += line.slice(copied, separator);
    copied = end;
  }
  rest += line.slice(copied);
  return line.startsWith(PREFIX) ? rest.replace(/^; */, "") : rest;
}

/** 0 for the first cookie. Undefined inside a value, where the name could come from any domain. */
function separatorBefore(line: string, start: number): number | undefined {
  let at = start - 1;
  while (line[at] === " ") at--;
  return at < 0 || line[at] === ";" ? Math.max(0, at) : undefined;
}

/** The cookies of one policy. */
export class PolicyCookies {
  readonly prefix: string;

  /** `hash` is that of the policy's name, in base64url. */
  constructor(hash: string) {
    this.prefix = PREFIX + hash.slice(0, HASH_CHARS);
  }

  /** Empty if there is none. The first chunk starts with their number, so leftovers do no harm. */
  readSession(cookies: Cookies): string {
    const first = cookies.get(`${this.prefix}-s0`) ?? "";
    let sealed = first.slice(1);
    for (let i = 1; i < Number(first[0]); i++) sealed += cookies.get(`${this.prefix}-s${i}`) ?? "";
    return sealed;
  }

  /** An empty `sealed` deletes the session. */
  writeSession(cookies: Cookies, sealed: string, lifetimeMs: number): HeaderField[] {
    const count = Math.ceil(sealed.length / CHUNK_CHARS);
    const fields: HeaderField[] = [];
    for (let i = 0; i < count || cookies.has(`${this.prefix}-s${i}`); i++) {
      const name = `${this.prefix}-s${i}`;
      const chunk = sealed.slice(i * CHUNK_CHARS, (i + 1) * CHUNK_CHARS);
      fields.push(
        i < count
          ? setCookie(name, i === 0 ? count + chunk : chunk, lifetimeMs)
          : deleteCookie(name),
      );
    }
    return fields;
  }

  /** Each login has its own cookie, so that several tabs can log in at once. */
  loginName(state: string): string {
    return `${this.prefix}-l${state}`;
  }

  /** Also deletes the oldest logins beyond the limit. Browsers send those first (RFC 6265 5.4). */
  writeLogin(cookies: Cookies, state: string, sealed: string): HeaderField[] {
    const fields = [setCookie(this.loginName(state), sealed, LOGIN_MS)];
    let chars = 0;
    for (const [name, value] of [...cookies].reverse()) {
      if (!name.startsWith(this.loginName(""))) continue;
      chars += name.length + value.length;
      if (chars > LOGINS_CHARS_MAX) fields.push(deleteCookie(name));
    }
    return fields;
  }

  /** Has the id of the session that logged out last, because a slow response may set it again. */
  get logoutName(): string {
    return `${this.prefix}-out`;
  }
}

export const setCookie = (name: string, value: string, lifetimeMs: number): HeaderField => [
  "set-cookie",
  `${name}=${value}; Max-Age=${Math.ceil(lifetimeMs / 1_000)}; Path=/; Secure; HttpOnly; SameSite=Lax`,
];

export const deleteCookie = (name: string): HeaderField => setCookie(name, "", 0);
