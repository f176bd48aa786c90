// Capabilities that do nothing. A stand-in for a stream overrides the members that it simulates.
import type { AgentChannel, SocketControl } from "#agent/base/net/stream-capabilities.ts";

export const INERT_SOCKET: SocketControl = {
  hasUnread: false,
  bytesAtReset: undefined,
  unreadByPeer: () => undefined,
  resetIfAbandoned() {},
  release: () => false,
};

export const INERT_AGENT: AgentChannel = {
  marks: 0,
  isOnlyEndpoint: false,
  requiresReady: false,
  isSessionGone: false,
  awaitsPong: false,
  wantsTiming: false,
  timing: undefined,
  mark() {},
  clearMarks() {},
  lingerOnClose() {},
  ping() {},
  requestTiming() {},
  reportTiming() {},
};
