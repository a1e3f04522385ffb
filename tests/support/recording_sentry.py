"""The real Sentry SDK with a transport that sends nothing."""

import sentry_sdk


def init(record):
    class Recording(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            if (event := envelope.get_event()) is not None:
                record(event)

    # The default integrations would patch the process for all later tests.
    sentry_sdk.init(transport=Recording(), release="test", default_integrations=False)
