// The view of a request and its client that policies and routing evaluate.
import type { TlsParameters } from "#agent/base/net/tls-settings.ts";
import type { EndUser } from "./end-user.ts";

/** The request attributes that policies can read. The proxy decodes each one lazily. */
export interface RequestView extends HeaderReader {
  readonly method: string;
  /** Normalised path with query, as it will be forwarded. */
  readonly path: string;
  /** Host or :authority as sent. */
  readonly authority: string;
  readonly scheme: string;
  /**
   * The end user of the verified token. Undefined: the request has no token, or no
   * RequestAuthentication applies.
   */
  readonly user?: EndUser | undefined;
}

export interface HeaderReader {
  /** Values of a repeated field joined with "," (RFC 9110 5.3); undefined when absent. */
  header(lowerCaseName: string): string | undefined;
  /** The value of each field line with that name. Allocates, so use repeatedValues() per request. */
  headerValues(lowerCaseName: string): readonly string[];
  /**
   * Like headerValues(), with the other spellings of the name that CGI, WSGI and PHP read as the same
   * header, such as `x_user` for `x-user`. Undefined if the request has no other spelling.
   */
  foldedValues(lowerCaseName: string): readonly string[] | undefined;
}

/** Reads headers from a list of field lines, whose names are in lower case. */
export function headerReader(
  fields: readonly (readonly [name: string, value: string])[],
): HeaderReader {
  const byName = Map.groupBy(fields, ([name]) => name);
  let byFoldedName: typeof byName | undefined;
  const headerValues = (name: string): string[] =>
    byName.get(name)?.map(([, value]) => value) ?? [];
  return {
    header: (name) => (byName.has(name) ? headerValues(name).join(",") : undefined),
    headerValues,
    foldedValues(name) {
      byFoldedName ??= Map.groupBy(fields, ([spelling]) => folded(spelling));
      const lines = byFoldedName.get(folded(name));
      return lines?.length === byName.get(name)?.length
        ? undefined
        : lines?.map(([, value]) => value);
    },
  };
}

const folded = (name: string): string => name.replace(/[^a-z0-9]/g, "-");

/** Like repeatedValues(), for policies: all values other than `joined` that an app may read. */
export function otherValues(
  request: HeaderReader,
  lowerCaseName: string,
  joined: string | undefined,
): readonly string[] | undefined {
  const values = request.foldedValues(lowerCaseName);
  return values === undefined
    ? repeatedValues(request, lowerCaseName, joined)
    : [...values, values.join(",")];
}

/**
 * Returns the separate values of a header that has several field lines, and otherwise undefined.
 * `joined` is the result of header(). Without a comma in it, this allocates nothing.
 */
export function repeatedValues(
  request: HeaderReader,
  lowerCaseName: string,
  joined: string | undefined,
): readonly string[] | undefined {
  if (joined?.includes(",") !== true) return undefined;
  const values = request.headerValues(lowerCaseName);
  return values.length > 1 ? values : undefined;
}

/** Returns the path without its query. */
export function barePath(path: string): string {
  const query = path.indexOf("?");
  return query < 0 ? path : path.slice(0, query);
}

/** The authenticated peer of the connection. */
export interface Caller {
  /** SPIFFE ID from mTLS, or `user:NAME` for `meshctl port-forward`; undefined for plaintext. */
  readonly identity: string | undefined;
  readonly address: string;
  /** A user's groups, as `group:NAME`. */
  readonly groups?: readonly string[] | undefined;
  /** The time of a user's call, in Unix milliseconds. Absent: no rule with an expiry matches. */
  readonly wallMs?: (() => number) | undefined;
  /** Of its mTLS connection. Only telemetry reads it. */
  readonly tls?: TlsParameters | undefined;
}
