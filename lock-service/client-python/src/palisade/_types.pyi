# mypy: disable-error-code="overload-cannot-match"
"""Only for type checkers."""

from collections.abc import Callable, Coroutine, Iterable, Mapping
from pathlib import Path
from typing import Any, Concatenate, Never, ParamSpec, Protocol, TypedDict, TypeVar, overload

import httpx

from ._lease import Stop
from ._lock import Lost
from ._observer import Observer

P = ParamSpec("P")
Whole = ParamSpec("Whole")
T = TypeVar("T")
S = TypeVar("S")
S_contra = TypeVar("S_contra", contravariant=True)
T_co = TypeVar("T_co", covariant=True)

class FakeOptions(TypedDict, total=False):
    """The options of a client that go with any transport."""

    token: str | Path | None
    owner: str | None
    timeout: float
    headers: Mapping[str, str] | None
    path_prefix: str | None
    observer: Observer | None

class ClientOptions(FakeOptions, total=False):
    ca: str | Path | None
    proxy: str | None
    certificate: str | Path | None
    key: str | Path | None
    transport: httpx.BaseTransport | httpx.AsyncBaseTransport | None

class JobOptions(TypedDict, total=False):
    """The options of `lock` for one exclusive lock."""

    ttl: float
    timeout: float | None
    minimum_hold: float
    value: str | None
    stop_time: float
    through_outages: bool
    lost: Lost | None
    traceparent: str | None
    maximum_hold: float | None
    stop: Stop | None
    owner: str | None
    metadata: Mapping[str, str] | None

class LockOptions(JobOptions, total=False):
    one_of: Iterable[str] | None
    shared: bool
    permits: int | None
    limit: int | None

# The shapes of decorated functions. Each protocol also has the function's whole signature. Otherwise, mypy gives up if
# several of them fit a function that has `Any` in its signature.

class _LockFirst(Protocol[Whole, P, T_co]):
    @overload
    def __call__(self, *arguments: Whole.args, **named: Whole.kwargs) -> T_co: ...
    @overload
    def __call__(self, lock: Never, *arguments: P.args, **named: P.kwargs) -> object: ...

class _LockAfterSelf(Protocol[Whole, S_contra, P, T_co]):
    @overload
    def __call__(_, *arguments: Whole.args, **named: Whole.kwargs) -> T_co: ...
    @overload
    def __call__(_, self: S_contra, lock: Never, *arguments: P.args, **named: P.kwargs) -> object: ...

# Python's types cannot remove a later parameter. So these only recognize it, by the number of arguments before it.
class _LockAfter0(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, *, lock: Never) -> object: ...

class _LockAfter1(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, a: Never, /, *, lock: Never) -> object: ...

class _LockAfter2(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, a: Never, b: Never, /, *, lock: Never) -> object: ...

class _LockAfter3(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, a: Never, b: Never, c: Never, /, *, lock: Never) -> object: ...

# A function with `**named` accepts `lock` without having this parameter.
class _AnyNameAfter0(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, *, any_name: Never) -> object: ...

class _AnyNameAfter1(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, a: Never, /, *, any_name: Never) -> object: ...

class _AnyNameAfter2(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, a: Never, b: Never, /, *, any_name: Never) -> object: ...

class _AnyNameAfter3(Protocol[P, T_co]):
    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, a: Never, b: Never, c: Never, /, *, any_name: Never) -> object: ...

type _Async[T] = Coroutine[Any, Any, T]

# `Skipped` is what a skipped call returns.
class Decorator[Skipped]:
    @overload
    def __call__(self, f: _LockFirst[Whole, P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, f: _LockAfterSelf[Whole, S, P, T], /) -> Callable[Concatenate[S, P], T | Skipped]: ...
    @overload
    def __call__(self, f: _AnyNameAfter0[P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, f: _LockAfter0[P, T], /) -> Callable[..., T | Skipped]: ...
    @overload
    def __call__(self, f: _AnyNameAfter1[P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, f: _LockAfter1[P, T], /) -> Callable[..., T | Skipped]: ...
    @overload
    def __call__(self, f: _AnyNameAfter2[P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, f: _LockAfter2[P, T], /) -> Callable[..., T | Skipped]: ...
    @overload
    def __call__(self, f: _AnyNameAfter3[P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, f: _LockAfter3[P, T], /) -> Callable[..., T | Skipped]: ...
    @overload
    def __call__(self, f: Callable[P, T], /) -> Callable[P, T | Skipped]: ...

class AsyncDecorator[Skipped]:
    @overload
    def __call__(self, f: _LockFirst[Whole, P, _Async[T]], /) -> Callable[P, _Async[T | Skipped]]: ...
    @overload
    def __call__(
        self, f: _LockAfterSelf[Whole, S, P, _Async[T]], /
    ) -> Callable[Concatenate[S, P], _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _AnyNameAfter0[P, _Async[T]], /) -> Callable[P, _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _LockAfter0[P, _Async[T]], /) -> Callable[..., _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _AnyNameAfter1[P, _Async[T]], /) -> Callable[P, _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _LockAfter1[P, _Async[T]], /) -> Callable[..., _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _AnyNameAfter2[P, _Async[T]], /) -> Callable[P, _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _LockAfter2[P, _Async[T]], /) -> Callable[..., _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _AnyNameAfter3[P, _Async[T]], /) -> Callable[P, _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: _LockAfter3[P, _Async[T]], /) -> Callable[..., _Async[T | Skipped]]: ...
    @overload
    def __call__(self, f: Callable[P, _Async[T]], /) -> Callable[P, _Async[T | Skipped]]: ...
