"""The blocking API, for WSGI apps. It runs the async implementation, and has no checks of its own."""
