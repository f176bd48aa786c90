// The messages between agents and a config server that was restored, or has a new address
// (docs/design/trust.md).
import type { Summary } from "./revocations.ts";

/** WebSocket close code of a server that waits for `meshctl server confirm`. The agent then sends evidence. */
export const RESTORE_CLOSE_CODE = 4503;
export const EVIDENCE_PATH = "/v1/restore/evidence";
/** Limit on the unit bodies of one request, unless it has only one. */
export const EVIDENCE_BODIES_CHARS_MAX = 524_288;

/** The receipt authenticates the request, so it works with an expired certificate too. */
export interface EvidenceRequest {
  /** Absent: the agent runs no version. */
  readonly receipt?: string | undefined;
  /** Hashes of all units of that version. */
  readonly units?: readonly string[] | undefined;
  /** Signed lines. A request with this field carries no other evidence. */
  readonly revocations?: readonly string[] | undefined;
  readonly bodies?: readonly string[] | undefined;
}
export interface EvidenceResponse {
  /** `units`, or the hashes of the bodies that the server lacks. Empty: the evidence is complete. */
  readonly wanted: "units" | readonly string[];
  /** Of the server's list, in response to `revocations`. */
  readonly summary?: Summary;
}

/**
 * An announcement is a request to a host's gossip port: this prefix, then a SignedManifest in JSON.
 * It uses no gossip key, because those expire during a long outage.
 */
export const ANNOUNCEMENT_PREFIX = "ironmesh-server-announcement\n";

/** The signed payload of an announcement. */
export interface Announcement {
  /** The server's https URLs. */
  readonly announcedUrls: readonly string[];
  /** Hex SHA-256 of the server's root. */
  readonly caSha256: string;
  readonly issuedAtMs: number;
}

/** The host's response. It is not authenticated, and only explains why a host does not connect. */
export type AnnouncementReply = "received" | "connected" | "other_root";
