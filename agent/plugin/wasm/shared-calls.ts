// Host calls for shared data and shared queues. Unlike Envoy's, they belong to one VM, so they are
// no channel between workloads. Their content counts against the plug-in's memory limit.
import { ENTRY_BYTES } from "#agent/plugin/sandbox/budget.ts";
import type { HostFunctions } from "#agent/plugin/sandbox/sandbox.ts";
import { type AbiState, STATUS } from "./abi.ts";

export function sharedDataCalls(vm: AbiState): HostFunctions {
  const { sandbox } = vm;
  const { memory } = sandbox;
  const entries = new Map<string, { value: Uint8Array; cas: number }>();
  let lastCas = 0;
  return {
    proxy_get_shared_data(keyAt, keyLength, pointerOut, lengthOut, casOut) {
      const entry = entries.get(memory.string(keyAt, keyLength));
      if (entry === undefined) return STATUS.notFound;
      memory.setU32(casOut, entry.cas);
      return vm.output(entry.value, pointerOut, lengthOut);
    },
    proxy_set_shared_data(keyAt, keyLength, valueAt, valueLength, cas) {
      const key = memory.string(keyAt, keyLength);
      const value = memory.view(valueAt, valueLength);
      const old = entries.get(key);
      if (old !== undefined && cas !== 0 && cas !== old.cas) return STATUS.casMismatch;
      sandbox.reserve(
        value.length + (old === undefined ? ENTRY_BYTES + key.length : -old.value.length),
      );
      lastCas = (lastCas % 0x7fff_ffff) + 1;
      entries.set(key, { value: value.slice(), cas: lastCas });
      return STATUS.ok;
    },
  };
}

export function queueCalls(vm: AbiState): HostFunctions {
  const { sandbox } = vm;
  const { memory } = sandbox;
  const ids = new Map<string, number>();
  /** Items move from `incoming` to `outgoing` in reverse, because shift() takes linear time. */
  const queues = new Map<number, { incoming: Uint8Array[]; outgoing: Uint8Array[] }>();
  const resolve = (name: string, idOut: number): number => {
    const id = ids.get(name);
    if (id === undefined) return STATUS.notFound;
    memory.setU32(idOut, id);
    return STATUS.ok;
  };
  return {
    proxy_register_shared_queue(at, length, idOut) {
      const name = memory.string(at, length);
      if (!ids.has(name)) {
        sandbox.reserve(ENTRY_BYTES + name.length);
        ids.set(name, ids.size + 1);
        queues.set(ids.size, { incoming: [], outgoing: [] });
      }
      return resolve(name, idOut);
    },
    proxy_resolve_shared_queue: (_vmAt, _vmLength, at, length, idOut) =>
      resolve(memory.string(at, length), idOut),
    proxy_enqueue_shared_queue(id, at, length) {
      const queue = queues.get(id);
      if (queue === undefined) return STATUS.notFound;
      const item = memory.view(at, length);
      sandbox.reserve(ENTRY_BYTES + item.length);
      queue.incoming.push(item.slice());
      vm.notifyQueue(id);
      return STATUS.ok;
    },
    proxy_dequeue_shared_queue(id, pointerOut, lengthOut) {
      const queue = queues.get(id);
      if (queue === undefined) return STATUS.notFound;
      if (queue.outgoing.length === 0)
        [queue.outgoing, queue.incoming] = [queue.incoming.reverse(), []];
      const item = queue.outgoing.pop();
      if (item === undefined) return STATUS.empty;
      sandbox.reserve(-ENTRY_BYTES - item.length);
      return vm.output(item, pointerOut, lengthOut);
    },
  };
}
