/** Types that follow a job's arguments and result through JSON. */

/* eslint-disable @typescript-eslint/no-explicit-any */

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
type IfKept<T, Yes, No> = ({ kept: Yes } & Record<string, No>)[[AsJson<T>] extends [T] ? 'kept' : any];

/** `T` with `any` for each part that JSON changes. */
type Unchecked<T> = unknown extends T
  ? T
  : T extends JsonValue
    ? T
    : T extends { toJSON(): unknown } | symbol | ((...args: never) => unknown)
      ? any
      : T extends readonly (infer Item)[]
        ? Item[] extends T
          ? Unchecked<Item>[]
          : { [K in keyof T]: Unchecked<T[K]> }
        : { [K in keyof T]: Unchecked<T[K]> };

/** No mapped type fits a class that has private members. */
type Changed<T> = [Unchecked<T>] extends [T] ? Unchecked<T> : any;

/**
 * An application adds `jsonResults: true` to this interface to give each job's result the type `AsJson`. By default,
 * a part that JSON changes, such as a `Date`, is `any`.
 */
// eslint-disable-next-line @typescript-eslint/no-empty-object-type
export interface TypeOptions {}

type Arrived<T> = TypeOptions extends { jsonResults: true } ? AsJson<T> : Changed<T>;

/** What the sender gets if the handler returns an `R`. Programs use it both as an `R` and as an `AsJson<R>`. */
export type JobResult<R> = IfKept<Awaited<R>, Awaited<R>, Arrived<Awaited<R>>>;
