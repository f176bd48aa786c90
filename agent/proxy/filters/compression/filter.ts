// The compression filter. It selects the policy and the encoding before any plug-in or route can
// change the request, and adds the StreamFilter that is nearest to the client.

import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import type { ContentEncoders } from "#agent/contracts/filters/content-encoder.ts";
import {
  isSelected,
  mayBeSelected,
  selectionInput,
} from "#agent/policy/lookup/selected-requests.ts";
import { isGrpc } from "#agent/protocol/grpc.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { compression } from "#agent/proxy/filters/chain.ts";
import { Compressor } from "./compressor.ts";
import { CompressionCounters } from "./counters.ts";
import { Negotiation } from "./negotiation.ts";
import { CompressionOverload } from "./overload.ts";

/** Bounds the memory of a thread's encoders. Further responses are sent uncompressed. */
const STREAMS_MAX = 128;

/** Call it once for each thread, before the first snapshot that has a Compression. */
export function installCompression(proxy: ProxyContext, encoders: ContentEncoders): void {
  const { clock, wheel, scheduler, metrics, http2 } = proxy.deps;
  const soon = (task: () => void) => http2.soon(task);
  const deps = { encoders, clock, wheel, scheduler, soon, streams: new DynamicQuota(STREAMS_MAX) };
  compression.install(proxy, {
    create: ({ compression: policies, namespace }) => {
      if (policies === undefined) return undefined;
      const exemptions = policies.filter(({ encodings }) => encodings.length === 0);
      const overload = new CompressionOverload();
      const rules = policies
        .filter(({ encodings }) => encodings.length > 0)
        .map((policy) => ({
          policy,
          namespace,
          overload,
          negotiation: new Negotiation(policy),
          counters: new CompressionCounters(policy.name, metrics),
        }));
      return {
        onRequest(request): undefined {
          const { head, clientKey } = request;
          if (head.isUpgrade || isGrpc(head)) return;
          if (request.streamFilters.some((filter) => filter instanceof Compressor)) return; // after a pause
          const input = selectionInput(request);
          if (exemptions.some((policy) => mayBeSelected(policy, input))) return;
          const rule = rules.find(({ policy }) => isSelected(policy, input));
          if (rule === undefined) return;
          request.addStreamFilter(new Compressor(rule, head, clientKey, deps), "first");
        },
      };
    },
  });
}
