"""Two keys for `Secret`, and their ids."""

import base64
import hashlib

OLD, NEW = (base64.urlsafe_b64encode(bytes(range(start, start + 32))).decode() for start in (0, 224))
OLD_ID, NEW_ID = (hashlib.sha256(key.encode()).hexdigest()[:8] for key in (OLD, NEW))
