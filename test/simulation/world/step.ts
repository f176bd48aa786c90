// A kind of fault or action: the arguments that a seed can choose, and how to run it.
import fc from "fast-check";
import type { World } from "./world.ts";

/** The arguments also have the step's name, which its excuses use. */
export interface Named {
  readonly is: string;
}

export interface StepKind {
  /** Its share of all steps, relative to the other kinds. */
  readonly weight: number;
  readonly args: fc.Arbitrary<object>;
  run(world: World, args: Named): Promise<unknown>;
}

export const stepKind = <Args extends object>(
  weight: number,
  args: { [Name in keyof Args]: fc.Arbitrary<Args[Name]> },
  run: (world: World, args: Args & Named) => Promise<unknown>,
): StepKind => ({ weight, args: fc.record(args), run: run as StepKind["run"] });

/** The first hosts are the most likely, so that clients, apps and faults meet. */
export const anyHostNumber = fc.constantFrom(0, 0, 0, 0, 1, 1, 1, 2, 3, 4);
export const anyHost = anyHostNumber.map((number) => `vm${number}`);
export const anyServer = fc.constantFrom("server0", "server1", "server2");
export const anyMember = fc.oneof(anyHost, anyHost, anyServer);
export const anyMachine = fc.oneof({ arbitrary: anyMember, weight: 8 }, fc.constant("consul"));
