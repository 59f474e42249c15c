"""What has been acquired through one lock object, and which of it a caller means.

Invariant: leaving a block releases what entering it took, whichever thread or task leaves it.
"""

from contextlib import suppress
from types import FrameType
from weakref import ref

from ._acquisitions import Acquisition
from ._owners import Request, current_owner, has_ended


class Hold:
    """One successful call of `acquire`, or one `with` block."""

    def __init__(self, acquisition: Acquisition, request: Request, place: object) -> None:
        self.acquisition = acquisition
        self.request = request
        self.place = ref(place)
        """The thread that made the call, or its task if the lock is for asyncio."""
        self.frame: FrameType | None = None
        """The function with the `with` statement, until it has left the block."""
        self.is_released = False

    def is_left(self) -> bool:
        """Whether its thread or task has ended, and no block will release it."""
        return self.frame is None and has_ended(self.place())


class Holds:
    """Threads share this without a mutex, so it changes its lists in single steps, and reads copies."""

    def __init__(self) -> None:
        self._holds: list[Hold] = []
        self._blocks: list[Hold] = []

    def newest_first(self) -> list[Hold]:
        return self._holds[::-1]

    def add(self, hold: Hold) -> None:
        # Other callers that have lost the lock must hear of it from their own release.
        for old in self.newest_first():
            is_replaced = old.frame is None and old.place() is hold.place()
            if (is_replaced or old.is_left()) and old.acquisition.is_over():
                self.remove(old)
        self._holds.append(hold)

    def remove(self, hold: Hold) -> bool:
        """Returns false if another thread has removed it first."""
        hold.is_released = True
        try:
            self._holds.remove(hold)
        except ValueError:
            return False
        return True

    def of_caller(self, place: object) -> Hold | None:
        """The newest one that the caller has acquired itself. `place` is its thread or task."""
        holds, owner = self.newest_first(), current_owner()
        for hold in holds:
            if hold.request.owner is owner:
                return hold
        for hold in holds:
            # The thread of a pool may serve another request while a block is suspended.
            is_same_work = hold.frame is None or hold.request.encloses_caller()
            if place is not None and hold.place() is place and is_same_work:
                return hold
        return None

    def around_caller(self) -> Hold | None:
        """The newest one under which the caller was started, as by `gather` or `to_thread`."""
        return next((hold for hold in self.newest_first() if hold.request.encloses_caller()), None)

    def enter_block(self, hold: Hold, frame: FrameType) -> None:
        hold.frame = frame
        self._blocks.append(hold)

    def leave_block(self, frame: FrameType, place: object) -> Hold | None:
        """Ends the block that the function of `frame` leaves. Returns what entering it took."""
        while (hold := self._block_of(frame, place)) is not None:
            with suppress(ValueError):
                self._blocks.remove(hold)
                hold.frame = None
                return hold
        return None

    def _block_of(self, frame: FrameType, place: object) -> Hold | None:
        blocks = self._blocks[::-1]
        for hold in blocks:
            if hold.frame is frame:
                return hold
        # A wrapper such as `ExitStack` enters in one function, and leaves in another.
        for hold in blocks:
            if hold.request.owner is current_owner():
                return hold
        if self.of_caller(place) is not None:
            return None
        for hold in blocks:
            if hold.request.encloses_caller():
                return hold
        # Blocks that hold one lock together are alike. A lost one goes first, so no holder is cut short.
        return min(blocks, key=lambda hold: not hold.acquisition.is_over(), default=None)
