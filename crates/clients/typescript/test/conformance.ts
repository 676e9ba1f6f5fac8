// Compiled by openapi.test.mjs, against types that it generates from the broker's document.
// Each assertion fails with the routes that do not conform.
import type { paths } from '../build/openapi.js';
import type { Routes } from '../src/wire.js';

type Operation<R> = R extends `${infer Method} ${infer Path extends keyof paths}`
  ? NonNullable<paths[Path][Lowercase<Method> & keyof paths[Path]]>
  : never;
type Json<T> = T extends { content: { 'application/json': infer Body } } ? Body : undefined;
type Get<T, K> = K extends keyof T ? T[K] : never;

type Body<R> = Json<NonNullable<Get<Operation<R>, 'requestBody'>>>;
type Query<R> = NonNullable<Get<Get<Operation<R>, 'parameters'>, 'query'>>;
type Response<R> = Json<Get<Get<Operation<R>, 'responses'>, 200 | 201 | 204>>;

/** The names in `Ours`, at any depth, that `Theirs` lacks. Assignability alone would accept a misspelled optional field. */
type Unknown<Ours, Theirs> = unknown extends Theirs
  ? never
  : Ours extends (infer Item)[]
    ? Unknown<Item, Extract<Theirs, unknown[]>[number]>
    : Ours extends object
      ? string extends keyof Ours
        ? never
        : {
            [K in keyof Ours]-?: K extends keyof NonNullable<Theirs> ? Unknown<Ours[K], NonNullable<Theirs>[K]> : K;
          }[keyof Ours]
      : never;

/** A node adds this field only with tracing on, and the document leaves it out. */
type Undocumented = 'traceparent';

type Conforms<From, To, Ours, Theirs> = [From] extends [To]
  ? [Unknown<Ours, Theirs>] extends [Undocumented]
    ? true
    : false
  : false;
type Sends<Ours, Theirs> = Conforms<Ours, Theirs, Ours, Theirs>;
type Reads<Ours, Theirs> = Conforms<Theirs, Ours, Ours, Theirs>;

type Route = keyof Routes;
type None<T extends never> = T;

export type Missing = None<{ [R in Route]: [Operation<R>] extends [never] ? R : never }[Route]>;
export type Bodies = None<{ [R in Route]: Sends<Get<Routes[R], 'body'>, Body<R>> extends true ? never : R }[Route]>;
export type Queries = None<{ [R in Route]: Sends<Get<Routes[R], 'query'>, Query<R>> extends true ? never : R }[Route]>;
export type Responses = None<
  { [R in Route]: Reads<Routes[R]['response'], Response<R>> extends true ? never : R }[Route]
>;
