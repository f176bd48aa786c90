// The memory through which data threads resume each other's TLS clients. Only gateways touch it.
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";

export const resumptionMemory = (): ThreadConfig["resumptionMemory"] => ({
  issuers: new SharedArrayBuffer(128 << 10), // 16,384 ticket keys, and as many clients
  mailboxes: new SharedArrayBuffer(12 << 10), // 1,024 threads
});
