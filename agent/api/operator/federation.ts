// The API of `meshctl cluster partner`.

/** `GET /v1/federation`, and `POST /v1/federation/refresh`, which first polls every partner. */
export interface FederationResponse {
  /** The trust domain in this mesh's certificates. */
  readonly trustDomain: string;
  /** What a partner passes to `meshctl cluster partner connect`. */
  readonly caSha256: string;
  readonly servers: readonly string[];
  readonly partners: readonly PartnerView[];
}

export interface PartnerView {
  readonly name: string;
  /** The one in its certificates. */
  readonly trustDomain: string;
  /**
   * As the responding server sees it. `waiting`: its bundle arrives, but its exports do not, for
   * example because it has not connected this mesh yet.
   */
  readonly state: "connecting" | "connected" | "waiting" | "unreachable";
  readonly problem?: string | undefined;
  /** When the responding server last fetched the bundle, in Unix milliseconds. */
  readonly fetchedMs?: number | undefined;
  readonly roots: readonly { readonly sha256: string; readonly notAfterMs: number }[];
  /** As NAME.NAMESPACE. */
  readonly exports: readonly string[];
  readonly imports: readonly {
    readonly host: string;
    readonly ports: readonly number[];
    readonly endpoints: number;
  }[];
  /** Why services or endpoints are left out. */
  readonly notes: readonly string[];
}
