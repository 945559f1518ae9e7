import sqlalchemy as sa
from alembic import op

revision, down_revision = "1", None


def upgrade():
    op.create_table("orders", sa.Column("id", sa.String, primary_key=True), sa.Column("status", sa.String, nullable=False))
