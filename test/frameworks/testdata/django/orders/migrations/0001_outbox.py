{{span "from pathlib"}}

from django.db import migrations

{{code 2}}

class Migration(migrations.Migration):
    {{span "operations ="}}
