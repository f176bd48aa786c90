// Entry point of the thread that runs one large compile. agent/control/config/compiler-threads.ts
// starts it.
import {
  type CompileJob,
  compileParts,
  type Outcome,
} from "#agent/control/config/version-compiler.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";

declare const self: {
  onmessage: ((event: { data: CompileJob }) => void) | null;
  postMessage(outcome: Outcome): void;
};

self.onmessage = async ({ data: { change, ids, slots, ports, ...job } }) => {
  const allocators = { slots: SlotAllocator.of(slots), ports: PortAllocator.of(ports) };
  self.postMessage(await compileParts(change, { ...job, ...allocators, compile }, ids));
};
