//! A waiter's cancellation against its service.
