/** Types that follow a job's arguments and result through JSON. */

type Kept = string | number | boolean | bigint | null | undefined | void;
type JsonValue = Kept | readonly JsonValue[] | { readonly [key: string]: JsonValue };

/** What a value of type `T` arrives as. A `Date` becomes a string, and an instance of a class loses its methods. */
export type AsJson<T> = unknown extends T
  ? T
  : T extends JsonValue
    ? T
    : T extends { toJSON(): infer Json }
      ? AsJson<Json>
      : T extends symbol | ((...args: never) => unknown)
        ? undefined
        : T extends readonly (infer Item)[]
          ? Item[] extends T
            ? AsJson<Item>[]
            : { [K in keyof T]: AsJson<T[K]> }
          : { [K in keyof T]: AsJson<T[K]> };

/**
 * `Yes` if a `T` is still a `T` after JSON, and otherwise `No`. A plain conditional type would reject every function
 * that declares jobs of a generic type. TypeScript ignores an `any` branch when it bounds a conditional type, so this
 * lookup treats a type parameter as `Yes`.
 */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
type IfKept<T, Yes, No> = ({ kept: Yes } & Record<string, No>)[[AsJson<T>] extends [T] ? 'kept' : any];

/** Any string, unless the handler expects arguments that JSON cannot give it. */
export type JobName<Args> = IfKept<
  Args,
  string,
  'the arguments arrive as JSON: declare a Date as a string and a class as its fields, or add a schema'
>;

/** What the sender gets if the handler returns an `R`. */
export type JobResult<R> = IfKept<Awaited<R>, Awaited<R>, AsJson<Awaited<R>>>;
