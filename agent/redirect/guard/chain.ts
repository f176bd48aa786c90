// Types for building the chains and rules of the guard's nft table.

export interface GuardChain {
  readonly name: string;
  readonly hook: string;
  readonly rules: readonly string[];
}

export type MakeRule = (text: string, why: string) => string;
