// Gives the access log a request's claims, and the values of its authorizers and plug-ins, for
// %DYNAMIC_METADATA% and %FILTER_STATE%. It runs before authentication too, for denied requests.
import { readText } from "#agent/base/bytes.ts";
import type { FieldValue, RequestMetadata } from "#agent/contracts/logs/logged-call.ts";
import { FILTER_STATE, readMetadata } from "#agent/plugin/attributes.ts";
import type { EndUser } from "#agent/policy/end-user.ts";
import type {
  FilterRequest,
  HttpFilter,
  OutboundRequest,
} from "#agent/proxy/context/http-filter.ts";
import type { FilterFactory } from "#agent/proxy/filters/factory.ts";
import {
  authorizerMetadataIn,
  istioAuthnMetadata,
  readStructs,
  toProperty,
} from "#agent/proxy/filters/plugins/metadata.ts";
import { textOf } from "#agent/proxy/filters/plugins/wire.ts";
import { logsMetadata } from "./formats.ts";

export const logMetadataFilter: FilterFactory = {
  create: (workload) => (logsMetadata(workload) ? FILTER : undefined),
  createOutbound: (workload) => (logsMetadata(workload) ? FILTER : undefined),
};

const FILTER: HttpFilter<unknown, FilterRequest | OutboundRequest> = {
  onRequest(request) {
    const entry = request.active?.entry;
    if (entry !== undefined) entry.metadata = new LoggedMetadata(request);
    return undefined;
  },
};

class LoggedMetadata implements RequestMetadata {
  /** The values that plug-ins store until the end of the request. */
  readonly metadata: Map<string, Uint8Array>;
  readonly #user: EndUser | undefined;
  readonly #peer: string | undefined;
  readonly #trustDomain: string;
  readonly #ofAuthorizers: readonly Uint8Array[];
  /** A format often reads several keys of one namespace. */
  readonly #namespaces = new Map<string, unknown>();

  constructor(request: FilterRequest | OutboundRequest) {
    const { view, caller, filterState, streamFilters } = request;
    const mesh = "inbound" in request ? request.inbound.view : request.client.mesh;
    this.#trustDomain = mesh.snapshot.trustDomain;
    this.metadata = streamFilters.find((filter) => filter.metadata)?.metadata ?? new Map();
    this.#user = view.user;
    this.#peer = caller.identity;
    this.#ofAuthorizers = authorizerMetadataIn(filterState);
  }

  /** The namespaces that the agent's own filters write, as plug-ins read them. */
  property(name: string) {
    switch (name) {
      case "metadata.filter_metadata.envoy.filters.http.jwt_authn": {
        const claims = toProperty(this.#user?.claims);
        // Older versions of Istio use the issuer as the key.
        return claims && { [String(this.#user?.claims["iss"])]: claims, payload: claims };
      }
      case "metadata.filter_metadata.envoy.filters.http.ext_authz":
        return readStructs(this.#ofAuthorizers);
      case "metadata.filter_metadata.istio_authn":
        return istioAuthnMetadata(this.#user, this.#peer, this.#trustDomain);
      default:
        return undefined;
    }
  }

  dynamic(namespace: string, keys: readonly string[]): FieldValue {
    if (!this.#namespaces.has(namespace))
      this.#namespaces.set(namespace, readMetadata(this, namespace));
    const value = keys.reduce(memberOf, this.#namespaces.get(namespace)) ?? undefined;
    if (value === undefined || typeof value === "number") return value;
    return textOf(typeof value === "string" ? value : JSON.stringify(value));
  }

  filterState(key: string): FieldValue {
    const bytes = this.metadata.get(FILTER_STATE + key);
    return bytes && readText(bytes, 0, bytes.length);
  }
}

const memberOf = (parent: unknown, key: string): unknown =>
  typeof parent === "object" && parent !== null && Object.hasOwn(parent, key)
    ? Reflect.get(parent, key)
    : undefined;
