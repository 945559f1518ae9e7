from pathlib import Path

import sqlalchemy as sa
from alembic import op

revision, down_revision = "2", "1"

{{code 2}}
